"""Elects the one registry that may write, and forwards write requests to it.

The election uses a consumer group. A new leader fences the old one through their shared transactional id, so the broker
rejects late writes. A write is acknowledged only after the leader has committed it and read it back.
"""

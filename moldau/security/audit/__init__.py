"""The tamper-evident audit log of logins, denials, reads, writes and administrative changes.

Only `files.py` does I/O. `moldau.core.server.audit` decides what is logged about each request.
"""

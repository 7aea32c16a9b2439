"""Tracks the delivery state of share groups (KIP-932) in partition leaders and the share coordinator.

This package does no I/O.
"""

"""Transforms for logs."""

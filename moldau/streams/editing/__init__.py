"""Detects edits to a stateful program, and rebuilds the affected state."""

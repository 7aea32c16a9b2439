"""Reads a partition in order, detects lost records, and hides deleted streams."""

"""Finds the files that the settings select, and detects which of them have changed."""

"""Encrypts personal fields with one key per subject, and erases them by deleting that key."""

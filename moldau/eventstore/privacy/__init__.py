"""Encrypts personal fields with one key per person, and erases them by deleting that key."""

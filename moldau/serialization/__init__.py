"""Formats of record keys and values, and the client of schema registries."""

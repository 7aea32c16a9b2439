"""Malformed and hostile input for the broker."""

"""Searching, decoding, filtering and masking records."""

"""Reads the bucket of tiered storage without a broker. Nothing here writes to it."""

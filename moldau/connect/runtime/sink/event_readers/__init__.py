"""Reads the keys and rows of similar change events as tuples, without creating records."""

"""Conditional append: tracks each key's version and checks the versions that records claim."""

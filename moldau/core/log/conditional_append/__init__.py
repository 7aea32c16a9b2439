"""Conditional append and the stream index: checks the versions that records claim, and finds one key's records."""

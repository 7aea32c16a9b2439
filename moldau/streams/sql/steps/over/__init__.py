"""Translates window functions, top-N and deduplication to `Stream.over`."""

"""Aggregates append-only input by computing partial aggregates per batch and merging them."""

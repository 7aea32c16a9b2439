"""Aggregates single records in a keyed store, for input with updates and for aggregates whose state grows."""

"""Folds events into the states of streams, with caches and snapshots."""

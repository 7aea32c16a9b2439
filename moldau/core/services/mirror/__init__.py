"""Runs the mirrors on a node: copies records, metadata and group offsets from other clusters."""

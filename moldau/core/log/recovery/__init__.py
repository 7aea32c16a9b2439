"""Checkpoints, and recovery of a partition's log at startup."""

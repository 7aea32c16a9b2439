"""Segment files: batches, indexes, preallocation, verification and damage."""

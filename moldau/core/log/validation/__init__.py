"""Validation and recompression of produced batches."""

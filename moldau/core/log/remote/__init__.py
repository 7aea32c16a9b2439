"""Tiered storage (KIP-405): the format of the bucket, uploads and downloads, and reading remote records."""

"""Schema registries and random schemas."""

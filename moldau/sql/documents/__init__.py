"""Presents JSON-like values as tables with inferred columns. This package knows nothing of topics."""

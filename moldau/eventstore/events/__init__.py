"""Event types, their stored JSON, and their metadata."""

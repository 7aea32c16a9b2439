"""Projections: SQL views that are maintained from events."""

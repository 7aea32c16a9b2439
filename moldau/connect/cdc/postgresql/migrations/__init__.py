"""Detects migrations by comparing the catalog with the table states that are stored in the offset."""

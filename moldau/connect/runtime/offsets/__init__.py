"""Stores source offsets, and lets users read and change the offsets of connectors."""

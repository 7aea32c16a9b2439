"""Broker settings: their definitions, sources, validation and dynamic changes."""

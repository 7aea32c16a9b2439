"""Parsing and applying the forms for records, connectors and offset resets."""

"""Prepares the records of source topics for the steps: converts keys, schema ids and change events."""

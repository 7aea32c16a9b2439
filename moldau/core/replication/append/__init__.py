"""Checks before a batch is appended: record validation, ordering after a rejection, conditional append."""

"""Reads the existing rows of tables, either in one consistent snapshot or in chunks."""

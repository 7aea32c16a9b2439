"""Reads topics as SQL tables: it fetches the records that a scan needs, and decodes them."""

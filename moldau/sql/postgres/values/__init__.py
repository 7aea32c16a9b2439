"""Converts values from and to the text and binary formats of PostgreSQL. This code runs in a query process."""

"""Parses SQL with sqlglot. Stored and continuous queries share this package."""

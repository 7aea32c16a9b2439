"""The values of PostgreSQL's column types: their schemas in records, and the parsers of their text."""

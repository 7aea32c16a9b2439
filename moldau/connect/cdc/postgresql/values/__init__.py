"""Maps PostgreSQL's column types to record schemas, and parses the text of their values."""

"""Reads and writes the text formats of PostgreSQL that DuckDB lacks. This package generates no SQL."""

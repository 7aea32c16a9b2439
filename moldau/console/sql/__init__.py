"""Runs the SQL page's queries in child processes. Only they import DuckDB, so the console works without it."""

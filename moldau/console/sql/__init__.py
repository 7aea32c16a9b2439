"""Runs the SQL page's queries with the query service.

Only the child processes import DuckDB, so the rest of the console works if DuckDB is not installed.
"""

"""Runs the SQL of other users in confined child processes, for the console and for the PostgreSQL port.

Only the child processes import DuckDB. The parent process never runs a user's SQL.
"""

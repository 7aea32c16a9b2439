"""Serves read-only SQL queries over the protocol of PostgreSQL."""

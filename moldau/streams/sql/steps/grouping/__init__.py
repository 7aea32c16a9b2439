"""Translates GROUP BY, the aggregate functions and time windows to the DSL."""

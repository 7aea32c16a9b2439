"""Compares a capture connector's source tables with a SQL sink's target tables. Neither database is changed."""

"""Helpers for the templates: filters, tables, sparklines and diffs."""

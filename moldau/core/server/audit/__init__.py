"""Turns requests into audit events and writes them out. Adds no cost while the audit log is disabled."""

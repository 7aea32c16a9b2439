"""Turns requests and logins into audit events and writes them out. Adds no cost while the audit log is disabled."""

"""Parsers of log line formats, timestamps and severities."""

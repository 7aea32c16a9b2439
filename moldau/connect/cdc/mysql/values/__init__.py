"""Decodes the values of MySQL's column types from the binlog, and maps the types to record schemas."""

"""Defines the errors of CREATE TABLE that callers can handle."""

from __future__ import annotations

from moldau.streams.sql.syntax.errors import SqlError


class SchemaUnavailable(SqlError):
    """A table's columns come from the registry, which is unreachable or has no schema for it yet. You can retry."""

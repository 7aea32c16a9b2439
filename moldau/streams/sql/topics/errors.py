"""Defines the errors of CREATE TABLE that callers can handle."""

from __future__ import annotations

from moldau.streams.sql.syntax.errors import SqlError


class SchemaUnavailable(SqlError):
    """A table's schema cannot be read yet: the registry is unreachable, or has no such schema. You can retry."""

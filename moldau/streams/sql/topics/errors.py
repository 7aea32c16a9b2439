"""Defines the errors of CREATE TABLE that callers can handle."""

from __future__ import annotations

from moldau.streams.sql.syntax.errors import SqlError


class SchemaUnavailable(SqlError):
    """A table's schema cannot be read yet: its source is unreachable, or does not have it yet. You can retry."""


class RegistryDown(SchemaUnavailable):
    """The registry is unreachable, so it is unknown whether it has a table's schema."""

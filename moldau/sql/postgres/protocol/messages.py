"""Reads the fields of a client's messages, and encodes the server's messages, in version 3.0 of the protocol."""

from __future__ import annotations

import struct
from collections.abc import Sequence

from moldau.core.base.errors import MoldauError
from moldau.sql.postgres.protocol.errors import PostgresError, ResultTypeChanged, SqlState, sql_state
from moldau.sql.postgres.types import postgres_type


class Fields:
    """Reads the fields of one message in order. Each method raises PostgresError if its field is malformed."""

    def __init__(self, content: bytes) -> None:
        self._content = content
        self._position = 0

    def take(self, size: int) -> bytes:
        if not 0 <= size <= len(self._content) - self._position:
            raise PostgresError(SqlState.PROTOCOL_VIOLATION, "the message is shorter than its fields")
        self._position += size
        return self._content[self._position - size : self._position]

    def integer(self, size: int = 4) -> int:
        return int.from_bytes(self.take(size), signed=True)

    def count(self) -> int:
        return int.from_bytes(self.take(2))

    def integers(self, size: int) -> list[int]:
        """Read a count, and then that many integers of `size` bytes."""
        return [self.integer(size) for _ in range(self.count())]

    def value(self) -> bytes | None:
        """Read a length, and then that many bytes. Return None for NULL."""
        size = self.integer()
        return None if size == -1 else self.take(size)

    def text(self) -> str:
        """Read a string that ends with a zero byte."""
        try:
            return self.take(self._content.index(0, self._position) + 1 - self._position)[:-1].decode()
        except ValueError:
            raise PostgresError(SqlState.INVALID_DATA, "a string in the message is not valid UTF-8") from None


def message(kind: bytes, *fields: bytes | str | int) -> bytes:
    """Encode a message. A string gets a final zero byte, and an integer takes four bytes."""
    content = b"".join(map(_encoded, fields))
    return kind + _encoded(len(content) + 4) + content


def _encoded(field: bytes | str | int) -> bytes:
    if isinstance(field, str):
        return field.replace("\0", "\\0").encode(errors="replace") + b"\0"
    return field.to_bytes(4, signed=True) if isinstance(field, int) else field


def error_response(error: MoldauError, severity: str = "ERROR") -> bytes:
    # When pgJDBC and asyncpg see the name of this routine, they prepare the statement again.
    routine = ["RRevalidateCachedQuery"] if isinstance(error, ResultTypeChanged) else []
    return message(b"E", f"S{severity}", f"V{severity}", f"C{sql_state(error)}", f"M{error}", *routine, "")


def notice(warning: str) -> bytes:
    return message(b"N", "SWARNING", "VWARNING", f"C{SqlState.WARNING}", f"M{warning}", "")


def row_description(columns: Sequence[str], duckdb_types: Sequence[str], formats: Sequence[int]) -> bytes:
    """Encode a RowDescription, or NoData if there are no columns."""
    described = zip(columns, map(postgres_type, duckdb_types), binary_flags(formats, len(columns)), strict=True)
    fields = (
        _encoded(name) + struct.pack("!6xihih", kind.oid, kind.size, kind.modifier, is_binary)
        for name, kind, is_binary in described
    )
    return message(b"T", len(columns).to_bytes(2), *fields) if columns else message(b"n")


def binary_flags(formats: Sequence[int], count: int) -> list[bool]:
    """Return for each of `count` values whether it is binary. A single format code applies to all values."""
    if len(formats) not in (0, 1, count) or not set(formats) <= {0, 1}:
        raise PostgresError(SqlState.PROTOCOL_VIOLATION, f"the format codes do not fit {count} values")
    return list(map(bool, formats)) if len(formats) == count else [any(formats)] * count

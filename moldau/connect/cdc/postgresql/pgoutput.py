"""Parses the messages of logical replication with pgoutput, protocol version 1.

It does no I/O. The server sends two kinds of packet, shown here with their field sizes in bytes:

    keepalive  k  end of the decoded log (8)  time (8)  reply requested (1)
    data       w  the change's LSN (8)  end of the log (8)  time (8)  message

A message's first byte is its kind. A tuple (row) begins with a 2-byte column count. Each column is then one of: `n` for
NULL, `u` for an unchanged TOAST value, or `t` followed by a 4-byte length and the text.
"""

from __future__ import annotations

import struct
from collections.abc import Callable
from functools import lru_cache
from typing import Any, NamedTuple

from moldau.connect.cdc.names import TableId

DATA = ord("w")
BEGIN, COMMIT, ORIGIN, RELATION, INSERT, UPDATE, DELETE, TRUNCATE, MESSAGE = b"BCORIUDTM"
NEW_ROW, OLD_KEY = b"NK"
KIND_AT = 25
TUPLE_KIND_AT = 30  # the offset of the first tuple in an insert, update or delete
_BEGIN_BYTES = 46

EPOCH_US = 946_684_800_000_000  # PostgreSQL counts from the year 2000
UNCHANGED: Any = object()

read_keepalive = struct.Struct(">xQ8x?").unpack_from  # returns the LSN, and whether a reply is requested
read_change = struct.Struct(">xQ17xI").unpack_from  # returns the LSN and the table's oid
read_begin = struct.Struct(">xQ17xQqI").unpack_from  # returns the LSN, commit LSN, commit time and xid
read_commit = struct.Struct(">35xQ").unpack_from  # returns the LSN after the commit
TUPLE_GLOBALS: dict[str, Any] = {"length": struct.Struct(">xI").unpack_from, "UNCHANGED": UNCHANGED}
_STATUS = struct.Struct(">cQQQq?")


class RelationColumn(NamedTuple):
    name: str
    type_oid: int
    modifier: int
    in_identity: bool


class Relation(NamedTuple):
    """A table as it was when the following changes were made."""

    oid: int
    table: TableId
    identity: str  # d: the primary key, i: an index, f: all columns, n: nothing
    columns: tuple[RelationColumn, ...]


class LogicalMessage(NamedTuple):
    is_transactional: bool
    lsn: int
    prefix: str
    content: bytes


def _text(data: bytes, at: int) -> tuple[str, int]:
    """Read a zero-terminated string, and return it with the offset after it."""
    end = data.index(0, at)
    return data[at:end].decode(), end + 1


def read_relation(data: bytes) -> Relation:
    namespace, at = _text(data, KIND_AT + 5)
    name, at = _text(data, at)
    identity, count = struct.unpack_from(">cH", data, at)
    at += 3
    columns = []
    for _ in range(count):
        flags = data[at]
        column, at = _text(data, at + 1)
        type_oid, modifier = struct.unpack_from(">Ii", data, at)
        columns.append(RelationColumn(column, type_oid, modifier, bool(flags & 1)))
        at += 8
    return Relation(read_change(data)[1], TableId(namespace or "pg_catalog", name), identity.decode(), tuple(columns))


def read_truncate(data: bytes) -> tuple[int, tuple[int, ...]]:
    """Return the LSN of a TRUNCATE message, and the oids of its tables."""
    lsn, count = read_change(data)
    return lsn, struct.unpack_from(f">{count}I", data, KIND_AT + 6)


def read_origin(data: bytes) -> tuple[str, int]:
    """Parse an ORIGIN message into the name of the server where the transaction began, and its LSN there."""
    return _text(data, KIND_AT + 9)[0], int.from_bytes(data[KIND_AT + 1 : KIND_AT + 9])


def read_message(data: bytes) -> LogicalMessage:
    flags, lsn = struct.unpack_from(">BQ", data, KIND_AT + 1)
    end = data.index(0, KIND_AT + 10)
    return LogicalMessage(bool(flags & 1), lsn, data[KIND_AT + 10 : end].decode(), data[end + 5 :])


def tuple_statements(width: int) -> list[str]:
    """Return Python source lines that read the tuple at `data[at]` into the variables v0, v1 and so on.

    The source needs the names in `TUPLE_GLOBALS`.
    """
    lines = []
    for index in range(width):
        lines += [
            "if data[at] == 116:",
            f" start = at + 5; at = start + length(data, at)[0]; v{index} = data[start:at]",
            "else:",
            f" v{index} = None if data[at] == 110 else UNCHANGED; at += 1",
        ]
    return lines


@lru_cache(maxsize=256)
def tuple_reader(width: int) -> Callable[[bytes, int], tuple[list[Any], int]]:
    """Generate a function that reads a tuple of `width` columns.

    The function takes a message and the offset of the tuple's kind byte. It returns the values and the offset after
    them.
    """
    values = ", ".join(f"v{index}" for index in range(width))
    lines = ["def read(data, at):", "at += 3", *tuple_statements(width), f"return [{values}], at"]
    names = dict(TUPLE_GLOBALS)
    exec("\n ".join(lines), names)
    return names["read"]  # type: ignore[no-any-return]


def status_update(confirmed: int, now_us: int, *, wants_reply: bool) -> bytes:
    """Encode a standby status update. It tells the server that the log is processed up to the given LSN."""
    return _STATUS.pack(b"r", confirmed, confirmed, confirmed, now_us - EPOCH_US, wants_reply)


def parse_lsn(text: str) -> int:
    high, low = text.split("/")
    return int(high, 16) << 32 | int(low, 16)


def format_lsn(lsn: int) -> str:
    return f"{lsn >> 32:X}/{lsn & 0xFFFFFFFF:X}"


def batch_end(messages: list[bytes]) -> int:
    """Return how many messages to decode as one batch, so that the batch ends between transactions if it can."""
    if _BEGIN_BYTES in map(len, messages):  # this fast test spares the batches of a large transaction the loop
        for index in range(len(messages) - 1, 0, -1):
            data = messages[index]
            if data[0] == DATA and data[KIND_AT] in (BEGIN, COMMIT):
                return index if data[KIND_AT] == BEGIN else len(messages)
    return len(messages)

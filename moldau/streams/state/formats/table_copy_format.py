r"""The records of a joined table's internal copy. Each version of a row has its own key, so compaction keeps it.

    Key                            Value
    "\0moldau.row:" + time + key   1 + the value as in the source topic; 0 for a deletion; null once pruned
    "\0moldau.offset:N"            as text, the offset up to which source partition N is copied

`time_key` encodes the time. Records in these older formats are still read:

    key  the table's key                value  as in the source topic; it is older than every other version
    key  "\0moldau.read:N"              ignored
"""

from __future__ import annotations

from moldau.streams.state.keyed_store import key_time, time_key

UNTIMED = -(1 << 62)  # the time given to rows in the older format, which has no times

_ROW = b"\0moldau.row:"
_OFFSET = b"\0moldau.offset:"
_READ = b"\0moldau.read:"
_TIME_END = len(_ROW) + 8


def version_key(key: bytes, time: int) -> bytes:
    return key if time == UNTIMED else _ROW + time_key(time) + key


def version_value(value: bytes | None) -> bytes:
    return b"\0" if value is None else b"\1" + value


def parse_version(key: bytes, value: bytes | None) -> tuple[bytes, int, bytes | None] | None:
    """Return the key, time and value of a row version, or None for a record of another kind."""
    if key.startswith(_ROW):
        return key[_TIME_END:], key_time(key[len(_ROW) :]), value[1:] if value and value[0] else None
    return None if key.startswith((_OFFSET, _READ)) else (key, UNTIMED, value)


def offset_marker(partition: int, offset: int) -> tuple[bytes, bytes]:
    return _OFFSET + b"%d" % partition, b"%d" % offset


def parse_offset_marker(key: bytes, value: bytes | None) -> dict[int, int]:
    """Return `{source partition: offset}` for an offset marker, or an empty dict for any other record."""
    return {int(key[len(_OFFSET) :]): int(value)} if value and key.startswith(_OFFSET) else {}

"""The key of a log record names only its file or sender, so sinks do not use it as the record's id.

A log record has the fields `timestamp`, `severity` and `message`, or the header `moldau.log`. The file source, the
journal source and the listeners add that header if they have transforms or do not write those fields. The sink's own
transforms may rename or drop any field.

The header holds the key's CRC-32, so it has no effect once a transform or a stream program has given the record another
key. The same name in JSON, or as the only field of an object, does not count as another key.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from functools import lru_cache
from typing import Any

import msgspec

from moldau.connect.log_records import has_log_fields

HEADER = "moldau.log"
ORIGIN_FIELDS = ("file", "sender", "host")


@lru_cache(4096)
def log_header(key: str) -> tuple[str, bytes]:
    """Return the header that marks `key` as the origin of a log line."""
    return HEADER, b"%08x" % zlib.crc32(key.encode(errors="surrogatepass"))


def has_origin_key(key: Any, value: Any) -> bool:
    """Return whether `value` has the fields of a log record, and names `key` as its origin."""
    return type(key) is str and has_log_fields(value) and key in map(value.get, ORIGIN_FIELDS)


def is_log_line(key: Any, value: Any, headers: Sequence[tuple[str, bytes | None]]) -> bool:
    """Return whether the key names only where the record was read, so that it must not serve as an id."""
    if not headers and not has_log_fields(value):
        return False
    names = (name for name in (key, wrapped_name(key)) if type(name) is str)
    return any((bool(headers) and log_header(name) in headers) or has_origin_key(name, value) for name in names)


def wrapped_name(key: Any) -> str | None:
    """Return the string that is all of a key's content: in JSON text, in an envelope, or as an object's only field.

    A sink gets such a key if its converter is not the source's, or after `HoistField$Key`.
    """
    if type(key) in (str, bytes, msgspec.Raw):
        text = key if type(key) is str else bytes(key).decode(errors="replace")
        try:
            key = msgspec.json.decode(text) if text.startswith(('"', "{")) else text
        except (ValueError, RecursionError):
            return None
    while type(key) is dict and (len(key) == 1 or key.keys() == {"schema", "payload"}):
        key = key["payload"] if len(key) > 1 else next(iter(key.values()))
    return key if type(key) is str else None

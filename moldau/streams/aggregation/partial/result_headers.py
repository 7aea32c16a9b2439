"""Headers distinguish the results of a window.

| Header | Meaning |
|---|---|
| none | The first result of a closed window. |
| `moldau.early` | The window is still open. |
| `moldau.revision` | Replaces the result of a closed window. Revisions are numbered from 1. |
| `moldau.retraction` | Takes back the result with the same key and value. |

A key alone does not identify a window's result. So if a filter passed a result and drops its revision, the topic gets
the earlier result again as a retraction. Steps that group or join the results see each replaced value retracted.
"""

from __future__ import annotations

from moldau.streams.columnar.headers import pack_headers
from moldau.streams.engine.error_handling import Headers, OffsetCallback, RecordWriter
from moldau.streams.engine.stream_time import EngineClock

REVISION = "moldau.revision"
_EARLY = ("moldau.early", b"true")
EARLY = pack_headers([_EARLY])


def revision_headers(revision: int) -> bytes | None:
    return pack_headers([(REVISION, str(revision))]) if revision else None


def early_writer(write: RecordWriter, clock: EngineClock) -> RecordWriter:
    """Caps the timestamp of an early result at the clock: brokers reject a time far ahead, such as a day's end."""

    def capped(
        topic: str,
        key: bytes | None,
        value: bytes | None,
        timestamp: int | None = None,
        partition: int = -1,
        headers: Headers | None = None,
        written: OffsetCallback | None = None,
    ) -> None:
        if timestamp is not None and headers and _EARLY in headers:
            timestamp = min(timestamp, max(clock.now_ms, clock.followed_ms))
        write(topic, key, value, timestamp, partition, headers, written)

    return capped

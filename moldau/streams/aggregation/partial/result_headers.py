"""Builds the record headers that mark window results as early or revised.

`moldau.early` means that the window is still open. `moldau.revision` means that the result replaces an earlier result
of a closed window. Revisions are numbered from 1. The first result of a closed window has neither header.
"""

from __future__ import annotations

from moldau.streams.columnar.headers import pack_headers
from moldau.streams.execution.error_handling import Headers, OffsetCallback, RecordWriter
from moldau.streams.execution.stream_time import EngineClock

REVISION = "moldau.revision"
_EARLY = ("moldau.early", b"true")
EARLY = pack_headers([_EARLY])


def revision_headers(revision: int) -> bytes | None:
    return pack_headers([(REVISION, str(revision))]) if revision else None


def early_writer(write: RecordWriter, clock: EngineClock) -> RecordWriter:
    """Return a writer that caps the timestamps of early results at the current time.

    Brokers reject timestamps that are far in the future, such as the end of a daily window.
    """

    def capped(
        topic: str,
        key: bytes | None,
        value: bytes | None,
        timestamp: int | None = None,
        partition: int = -1,
        headers: Headers | None = None,
        written: OffsetCallback | None = None,
    ) -> None:
        """Write a record. For an early window result, limit the timestamp to the current time."""
        if timestamp is not None and headers and _EARLY in headers:
            timestamp = min(timestamp, max(clock.now_ms, clock.followed_ms))
        write(topic, key, value, timestamp, partition, headers, written)

    return capped

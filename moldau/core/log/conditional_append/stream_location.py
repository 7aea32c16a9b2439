"""Defines the query for one stream in a partition's index, and its result."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple


class VersionRange(NamedTuple):
    """The versions `first` to `last` of one key in one batch. The record of version `last` is at `offset`."""

    first: int
    last: int
    offset: int


class StreamLookup(NamedTuple):
    """The arguments of `ConditionalLog.locate`."""

    key: bytes
    after: int
    upto: int | None
    limit: int
    backwards: bool
    id: bytes


class StreamLocation(NamedTuple):
    """The version of a stream and the places of its records, as of the log end.

    The records may not be written or committed yet. Serve them only once `held` is false and the high watermark is past
    `last_offset`. Aborted records are never included.

    `version` is 0 and `last_offset` is -1 if the key is unknown. `found` is the version and offset of the key's last
    record with the requested id.

    `ranges` has one item for each batch that contains requested versions, in the requested order. The first and last
    range may have more versions than requested. The oldest range may have records below the log start offset. If the
    stream is deleted, or all its records are below that offset, `ranges` is empty.
    """

    version: int
    held: bool  # whether an open transaction has locked the stream
    last_offset: int
    ranges: Sequence[VersionRange] = ()
    found: tuple[int, int] | None = None

    def cost(self, limit: int) -> int:
        """Return how many records this result counts towards a request's limit: at least 1, at most `limit`."""
        ranges = self.ranges
        return max(1, min(limit, sum([span.last - span.first + 1 for span in ranges]))) if ranges else 1

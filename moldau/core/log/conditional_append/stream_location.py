"""The result of looking up one stream in a partition's index."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple


class VersionRange(NamedTuple):
    """The records of one key in one batch: versions `first` to `last`. `offset` is that of version `last`."""

    first: int
    last: int
    offset: int


class StreamLocation(NamedTuple):
    """A stream as of the log end, so it may include records that are neither written nor committed.

    Serve it once it is not `held` and the high watermark is past `last_offset`. Aborted records are never included.

    `version` is 0 and `last_offset` is -1 if no record of the key remains. `ranges` has one item for each batch with
    requested versions, in the requested order. The outer ones may have more versions than requested, and the oldest
    may have records below the log start offset. `found` is the version and offset of the key's last record with the
    requested id.
    """

    version: int
    held: bool  # by an open transaction
    last_offset: int
    ranges: Sequence[VersionRange] = ()
    found: tuple[int, int] | None = None

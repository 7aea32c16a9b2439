"""Finds out whether the keys of a topic are too coarse for its results, so that a table loses some of them.

Two kinds of records show that they overwrite a different result:

- A window's result has other bounds than the last record of its key.
- A revision has another timestamp than the last record of its key. A revision has the timestamp of the result that it
  replaces, or follows the retraction of that result. So this test also works with renamed fields, and in any format.
"""

from __future__ import annotations

from collections.abc import Container, Iterable
from datetime import datetime
from typing import NamedTuple

import msgspec

COARSE_KEYS = (
    "a window's result replaces another result that has the same key, so only one window of each key is left. If a "
    "Python program writes these windows, give it with_key() with the group's fields and window_start, and a new "
    "topic. In SQL, the table's primary key needs the same columns"
)
_SAMPLED_KEYS = 10_000


class _Window(msgspec.Struct):
    window_start: int | datetime | None = None
    window_end: int | datetime | None = None


class _Result(NamedTuple):
    timestamp: int
    bound: int | None


_decode_window = msgspec.json.Decoder(_Window).decode


def may_be_window(value: bytes | None) -> bool:
    """Return False if a value is certainly not a window's result in JSON. This does not decode the value."""
    return value is not None and b'"window_' in value


class RevisedKeys:
    """Remembers the last result of a sample of keys. It must see every batch that has a correction or a window."""

    def __init__(self) -> None:
        self._results: dict[bytes, _Result] = {}

    def are_coarse(
        self,
        pairs: Iterable[tuple[bytes | None, bytes | None]],
        times: list[int],
        revisions: Container[int],
        retractions: Container[int],
    ) -> bool:
        """Return whether a record in a batch replaces another result than its own.

        `pairs` has the key and the value of each record. The containers hold indexes of records.
        """
        are_coarse = False
        for index, ((key, value), time) in enumerate(zip(pairs, times, strict=True)):
            if key is None or (key not in self._results and len(self._results) >= _SAMPLED_KEYS):
                continue
            result = _Result(time, _window_bound(value, time))
            last = self._results.get(key, result)
            if index in retractions:
                if last.timestamp == time:
                    self._results.pop(key, None)
                continue
            if result.bound is not None and last.bound is not None:
                are_coarse |= result.bound != last.bound
            else:
                are_coarse |= index in revisions and last.timestamp != time
            self._results[key] = result
        return are_coarse


def _window_bound(value: bytes | None, timestamp: int) -> int | None:
    """Return the start of the window whose result a record is, or else its end. Return None for other records.

    Other data can have fields with the same names, so the record's timestamp must also be inside the window.
    """
    try:
        window = _decode_window(value or b"")
        start = _milliseconds(window.window_start)
        end = _milliseconds(window.window_end)
    except msgspec.DecodeError, ValueError, OverflowError, RecursionError:
        return None
    if (start is not None and timestamp < start) or (end is not None and timestamp > end):
        return None
    return end if start is None else start


def _milliseconds(bound: int | datetime | None) -> int | None:
    return round(bound.timestamp() * 1000) if isinstance(bound, datetime) else bound

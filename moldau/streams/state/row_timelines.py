"""Stores the value of each row over time, from changes that may arrive out of time order.

A version in the `RowHistory` is a msgpack map from owner to value. An owner is an upstream task that sends changes of
the row. The changes from one owner arrive in order. A row briefly has two owners when it moves between tasks.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterator, Sequence
from operator import itemgetter
from typing import NamedTuple

import msgspec

from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.replaced_rows import RowHistory, Version

BEGINNING = 0
FOREVER = 1 << 62

_PREFIX = b"v"
_time = itemgetter(0)
_encode = msgspec.msgpack.encode
_decode = msgspec.msgpack.Decoder(dict[bytes, bytes]).decode


class Span(NamedTuple):
    """A row's value during the time span `[start, end)`. None means that there is no row."""

    start: int
    end: int
    value: bytes | None
    owner: bytes = b""


class SpanChange(NamedTuple):
    start: int
    end: int
    old: bytes | None
    new: bytes | None


class RowTimelines:
    """Stores each row's value over time, under keys that start with "v".

    If several upstream tasks have given a row a value for the same time, the greatest value wins.
    """

    def __init__(self, store: KeyedStore, *, is_backdated: bool = False) -> None:
        self.history = RowHistory(store, _PREFIX, is_backdated=is_backdated)

    def assign(self, key: bytes, spans: Sequence[Span]) -> list[SpanChange]:
        """Apply the spans in order, and return how the row has changed."""
        old = self.history.versions_from(key, min(span.start for span in spans) - 1)
        if not old and len(spans) == 1 and (only := spans[0]).end == FOREVER and only.value is not None:
            self.history.put(key, only.start, _with_value(None, only))  # This is a fast path for a new key.
            return [SpanChange(only.start, FOREVER, None, only.value)]
        new = list(old)
        for span in spans:
            _assign(new, span)
        same = 0
        while same < min(len(old), len(new)) and old[same] == new[same]:
            same += 1
        for time, _ in reversed(old[same:]):
            self.history.forget(key, time)
        for time, owners in new[same:]:
            self.history.put(key, time, owners)
        return differences(_values(old), _values(new))

    def versions_from(self, key: bytes, time: int) -> list[Version]:
        """Return the version that is valid at `time`, and all later versions.

        If the version at `time` was pruned, the oldest remaining version is used instead.
        """
        versions = _values(self.history.versions_from(key, time))
        if versions and time < versions[0][0] <= self.history.pruned_until:
            versions[0] = time, versions[0][1]
        return versions

    def get_many(self, keys: Sequence[bytes | None], times: Sequence[int]) -> Iterator[bytes | None]:
        return map(_value, self.history.get_many(keys, times))


def spans_between(versions: Sequence[Version], start: int, end: int) -> Iterator[tuple[int, int, bytes | None]]:
    """Split `[start, end)` wherever a version begins, and yield the start, end and value of each part."""
    index = bisect_right(versions, start, key=_time)
    while start < end:
        stop = min(end, versions[index][0]) if index < len(versions) else end
        yield start, stop, versions[index - 1][1] if index else None
        start = stop
        index = index + 1


def differences(old: Sequence[Version], new: Sequence[Version]) -> list[SpanChange]:
    """Return the time spans in which two histories of a row differ."""
    return [
        SpanChange(start, end, old_value, new_value)
        for old_start, old_end, old_value in spans_between(old, BEGINNING, FOREVER)
        for start, end, new_value in spans_between(new, old_start, old_end)
        if old_value != new_value
    ]


def _assign(versions: list[Version], span: Span) -> None:
    """Apply a span to a list of versions in place, omitting versions that equal their predecessor."""
    first = bisect_left(versions, span.start, key=_time)
    after = bisect_right(versions, span.end, key=_time)
    changed = [(start, _with_value(owners, span)) for start, _, owners in spans_between(versions, span.start, span.end)]
    if span.end < FOREVER:
        changed.append((span.end, versions[after - 1][1] if after else None))
    before = [versions[first - 1][1] if first else None, *(owners for _, owners in changed)]
    versions[first:after] = [version for version, known in zip(changed, before, strict=False) if version[1] != known]


def _with_value(owners: bytes | None, span: Span) -> bytes | None:
    """Set or remove the span's value in `owners`, an encoded map from upstream task to value.

    Return the new map, or None if it is empty.
    """
    values = {} if owners is None else _decode(owners)
    if span.value is None:
        values.pop(span.owner, None)
    else:
        values[span.owner] = span.value
    return _encode(dict(sorted(values.items()))) if values else None


def _value(owners: bytes | None) -> bytes | None:
    """Return the greatest value in `owners`, an encoded map from upstream task to value. None stays None."""
    return None if owners is None else max(_decode(owners).values())


def _values(versions: Sequence[Version]) -> list[Version]:
    return [(time, _value(owners)) for time, owners in versions]

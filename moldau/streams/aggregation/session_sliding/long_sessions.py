"""A session with more than 4 KiB of values for `count_distinct`, `quantile` and `collect` can spill them to disk.

When a record joins two such sessions, the values of the smaller one are moved in one commit. The result of `collect`
must still fit into memory and into one record.

Implementation:

The values of count_distinct, quantile and collect in long sessions, as one store entry each.

    "v" + id + place + element     the element's count; `place` (u16) is that of the aggregate among the parts
    "x" + end + id                 empty: the session is closed, and its values are deleted at that horizon

A short session keeps them in its parts, which every commit rewrites. A long one writes only its new values, and the
others can spill to disk.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b
from itertools import islice
from operator import attrgetter
from typing import Any

import msgspec
import polars as pl

from moldau.streams.aggregation.column_layout import ColumnLayout
from moldau.streams.aggregation.elements import Counts, Elements
from moldau.streams.aggregation.session_sliding.numbered_parts import NumberedParts
from moldau.streams.aggregation.session_sliding.timelines import CLOSED, Entry, StoredValues
from moldau.streams.aggregation.summaries import decode_counts, encode_counts
from moldau.streams.aggregation.tallies import CollectTally, DistinctTally, Multiset, QuantileTally, Tally
from moldau.streams.dsl.aggregates import Aggregate
from moldau.streams.dsl.topology import AggregationNode
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.state.keyed_store import KeyedStore, prefix_end, time_key

_INLINE_BYTES = 4096  # of values; a session with more is long
_MOVED_AT_ONCE = 1 << 14
_VALUES, _CLOSED = b"v", b"x"
_ID_BYTES = 12
_WITH_RESULTS = b"\xc1"  # no msgpack value starts with it

_encode = msgspec.msgpack.encode
_decode_cells = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_decode_state = msgspec.msgpack.Decoder(bytes | None).decode
_decode_snapshot = msgspec.msgpack.Decoder(tuple[bytes, dict[str, Any]]).decode


class LongSessions:
    """`is_used`: whether the aggregation has such an aggregate, or may have had one."""

    def __init__(self, what: AggregationNode, parts: NumberedParts, store: KeyedStore, layout: ColumnLayout) -> None:
        self._parts = parts
        self._store = store
        places = dict(zip(parts.names, parts.order.positions, strict=True))
        self._names = {place: name for name, place in places.items()}
        # Snapshots are stored, so the key of a result must stay when its column is renamed, and never be used again.
        first = dict(enumerate(layout.first_cells or parts.names))
        self._keys = {place: first.get(place) or f"\0{place}" for place in self._names}
        self._tallies = {
            places[name]: _tally(aggregate, what.of) for name, aggregate in what.aggregates.items() if aggregate.grows
        }
        self.is_used = bool(self._tallies) or None in layout.cells

    def join(self, session: Entry, members: Sequence[Entry]) -> None:
        """Give a session the stored values of those that it replaces. The largest set stays where it is."""
        for member in members:
            if member.values is not None and member.emitted == CLOSED:
                self._store.delete(_CLOSED + time_key(member.time) + member.values.id)
        stored = sorted((member.values for member in members if member.values is not None), key=attrgetter("size"))
        if not stored:
            return
        session.values = largest = stored.pop()
        for values in stored:
            for place in self._tallies:
                elements = self._multiset(values, place).since()
                while counts := dict(islice(elements, _MOVED_AT_ONCE)):
                    self._add(largest, place, counts)
            self._store.delete_range(_VALUES + values.id, prefix_end(_VALUES + values.id))

    def store_values(self, key: bytes, session: Entry) -> None:
        """Move the values out of a session's parts, if it is long."""
        if session.values is None and len(session.parts) <= _INLINE_BYTES:
            return
        cells = self._cells(session)
        if session.values is None:
            if sum(len(cells[place]) for place in self._tallies) <= _INLINE_BYTES:
                return
            # No other session of the key ever contains this time.
            session.values = StoredValues(blake2b(time_key(session.start) + key, digest_size=_ID_BYTES).digest())
        for place in self._tallies:
            if state := _decode_state(cells[place]):
                self._add(session.values, place, decode_counts(state))
            cells[place] = None
        session.parts = _encode(cells)

    def snapshot(self, session: Entry) -> bytes:
        """What `finish` needs for the session's result. It stays valid when the session changes."""
        if session.values is None:
            return session.parts
        cells = self._cells(session)
        results = {}
        for place, tally in self._tallies.items():
            multiset = self._multiset(session.values, place)
            if isinstance(tally, CollectTally):
                cells[place] = encode_counts(dict(multiset.since()))
            else:
                results[self._keys[place]] = tally.result(session.values.states.get(place), multiset)
        return _WITH_RESULTS + _encode((_encode(cells), results))

    def finish(self, snapshots: Sequence[bytes]) -> pl.DataFrame:
        """A column for each aggregate."""
        parts, results = list(snapshots), {}
        for row, snapshot in enumerate(snapshots if self.is_used else ()):
            if snapshot.startswith(_WITH_RESULTS):
                parts[row], results[row] = _decode_snapshot(snapshot[1:])
        frame = self._parts.finish(parts)
        for place, key in self._keys.items():
            if values := {row: result[key] for row, result in results.items() if key in result}:
                column = frame[self._names[place]]
                frame = frame.with_columns(column.scatter(list(values), pl.Series(values.values(), dtype=column.dtype)))
        return frame

    def close(self, end: int, values: StoredValues) -> None:
        self._store.put(_CLOSED + time_key(end) + values.id, b"")

    def delete(self, horizon: int, most: int) -> int:
        """Delete about `most` entries of the closed sessions that end up to a time. Returns how many."""
        deleted = 0
        for marker, _ in self._store.range(_CLOSED, _CLOSED + time_key(horizon + 1)):
            prefix = _VALUES + marker[-_ID_BYTES:]
            for key, _ in self._store.range(prefix, prefix_end(prefix)):
                if deleted >= most:
                    return deleted
                self._store.delete(key)
                deleted += 1
            self._store.delete(marker)
        return deleted

    def _cells(self, session: Entry) -> list[Any]:
        """Return the encoded cells of a session by their places, including those of added columns."""
        order, cells = self._parts.order, _decode_cells(session.parts)
        return _decode_cells(_encode(order.to_stored(order.from_stored(cells)))) if order.is_edited else cells

    def _add(self, values: StoredValues, place: int, counts: Counts) -> None:
        multiset = self._multiset(values, place)
        keys = [multiset.prefix + element for element in counts]
        values.size += sum(len(key) for key, known in zip(keys, self._store.get_many(keys), strict=True) if not known)
        values.states[place] = self._tallies[place].updated(values.states.get(place), counts, multiset)

    def _multiset(self, values: StoredValues, place: int) -> Multiset:
        return Multiset(self._store, _VALUES + values.id + place.to_bytes(2))


def _tally(aggregate: Aggregate, value: ValueType) -> Tally:
    if aggregate.kind == "count_distinct":
        return DistinctTally(aggregate, value, is_counted=False)
    return QuantileTally(aggregate, value) if aggregate.kind == "quantile" else CollectTally(Elements(aggregate, value))

"""Stores the values of long session windows, for the aggregates `count_distinct`, `quantile` and `collect`.

    Key                          Value
    "v" + id + place + element   the element's count; `place` (u16) is the aggregate's position in the row
    "x" + end + id               marks a closed session, whose values are deleted when the horizon reaches `end`

A short session keeps its values inline, in one store entry that is rewritten on every change. A session with more than
4 KiB of values is long, and has a store entry for each value. Only new values are then written, and older values can
spill to disk. When two long sessions merge, the values of the smaller session are moved in one commit.
"""

from __future__ import annotations

from collections.abc import Sequence
from hashlib import blake2b
from itertools import islice
from operator import attrgetter
from typing import Any

import msgspec
import polars as pl

from moldau.streams.aggregation.elements import Counts
from moldau.streams.aggregation.multisets import Multiset
from moldau.streams.aggregation.session_sliding.numbered_parts import NumberedParts
from moldau.streams.aggregation.session_sliding.timelines import CLOSED, Entry, StoredValues
from moldau.streams.aggregation.summaries import decode_counts, encode_counts
from moldau.streams.aggregation.tallies import CollectTally, MultisetTally, create_tally
from moldau.streams.dsl.column_layout import ColumnLayout
from moldau.streams.dsl.topology import AggregationNode
from moldau.streams.state.keyed_store import KeyedStore, prefix_end, time_key

# A session counts as long once its collected values exceed this size. They are then stored as separate entries.
_INLINE_BYTES = 4096
_MOVED_AT_ONCE = 1 << 14
_VALUES = b"v"
_CLOSED = b"x"
_ID_BYTES = 12
_WITH_RESULTS = b"\xc1"  # Marks a snapshot that includes results. This byte never starts a msgpack value.

_encode = msgspec.msgpack.encode
_decode_cells = msgspec.msgpack.Decoder(list[msgspec.Raw]).decode
_decode_state = msgspec.msgpack.Decoder(bytes | None).decode
_decode_snapshot = msgspec.msgpack.Decoder(tuple[bytes, dict[str, Any]]).decode


class LongSessions:
    """Stores a session window's collected values as separate entries, once they take up too much space.

    The aggregates count_distinct, quantile and collect need these values. `is_used` is true if the aggregation has one
    of these aggregates. It is also true if a removed column may have had such an aggregate.
    """

    def __init__(self, what: AggregationNode, parts: NumberedParts, store: KeyedStore, layout: ColumnLayout) -> None:
        self._parts = parts
        self._store = store
        places = dict(zip(parts.names, parts.order.positions, strict=True))
        self._names = {place: name for name, place in places.items()}
        # These keys identify results in stored snapshots. A key must stay the same when its column is renamed, and must
        # never be reused for another column.
        first = dict(enumerate(layout.first_cells or parts.names))
        self._keys = {place: first.get(place) or f"\0{place}" for place in self._names}
        self._tallies = {
            places[name]: create_tally(aggregate, what.of)
            for name, aggregate in what.aggregates.items()
            if aggregate.grows
        }
        self.is_used = bool(self._tallies) or None in layout.cells

    def join(self, session: Entry, members: Sequence[Entry]) -> None:
        """Combine the stored values of the sessions in `members`, which are being merged into `session`.

        The smaller sets of values are moved into the largest set.
        """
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
        """Move a session's inline values to the store if the session is long."""
        if session.values is None and len(session.parts) <= _INLINE_BYTES:
            return
        cells = self._cells(session)
        if session.values is None:
            if sum(len(cells[place]) for place in self._tallies) <= _INLINE_BYTES:
                return
            # The key and start time give a unique id, because a key's sessions never overlap.
            session.values = StoredValues(blake2b(time_key(session.start) + key, digest_size=_ID_BYTES).digest())
        for place in self._tallies:
            if state := _decode_state(cells[place]):
                self._add(session.values, place, decode_counts(state))
            cells[place] = None
        session.parts = _encode(cells)

    def snapshot(self, session: Entry) -> bytes:
        """Encode a copy of the session's current aggregates, from which `finish` can compute the results later."""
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
        """Compute the results of session snapshots, with one column per aggregate."""
        parts = list(snapshots)
        results = {}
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
        """Schedule the values of a closed session for deletion, once windows that end at `end` have expired."""
        self._store.put(_CLOSED + time_key(end) + values.id, b"")

    def delete(self, horizon: int, most: int) -> int:
        """Delete a batch of values of closed sessions that end by `horizon`. Return the number deleted.

        `most` limits the batch size.
        """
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
        """Return the encoded state of each aggregate of a session, in stored order.

        An aggregate that was added after the session was stored gets an empty state.
        """
        order = self._parts.order
        cells = _decode_cells(session.parts)
        return _decode_cells(_encode(order.to_stored(order.from_stored(cells)))) if order.is_edited else cells

    def _add(self, values: StoredValues, place: int, counts: Counts) -> None:
        """Add elements to the stored values of the aggregate at `place`, and update its state and the total size."""
        multiset = self._multiset(values, place)
        keys = [multiset.prefix + element for element in counts]
        values.size += sum(len(key) for key, known in zip(keys, self._store.get_many(keys), strict=True) if not known)
        tally = self._tallies[place]
        assert isinstance(tally, MultisetTally)
        (values.states[place],) = tally.updated([values.states.get(place)], [counts], [multiset])

    def _multiset(self, values: StoredValues, place: int) -> Multiset:
        """Return the stored multiset of one session's values for the aggregate at position `place`."""
        return Multiset(self._store, _VALUES + values.id + place.to_bytes(2))

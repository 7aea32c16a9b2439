"""The operator that keeps recent results for queries. It stores whole frames, and decodes rows only for a query.

    Key                   Value
    "f" + time + number   one commit's results and retractions in Arrow IPC; `time` is their newest timestamp
    "t" + time            the number of frames with this time
    "n"                   the newest timestamp of any result

The times and numbers in keys are encoded with `time_key`. With fixed windows, each frame has the results of one window.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import polars as pl

from moldau.streams.columnar.batch import CHANGE, TIME, concat_rows
from moldau.streams.columnar.keys import group_keys
from moldau.streams.dsl.materialized import RecentResultsNode
from moldau.streams.execution.input_rows import Sender
from moldau.streams.execution.operator import InputProgress, OperatorContext, PartitionOperator
from moldau.streams.execution.step_kind import Traits
from moldau.streams.execution.table_queries import QueryableOperator
from moldau.streams.operators.materialized import content_digest, numbered_key
from moldau.streams.state.formats.shuffle_format import frame_from_bytes, frame_to_bytes
from moldau.streams.state.keyed_store import key_time, prefix_end, time_key
from moldau.streams.state.time_progress import TimeProgress

_FRAME = b"f"
_TIME = b"t"
_NEWEST = b"n"
_ZERO = time_key(0)
_PAGE_ROWS = 1000


class RecentResults(PartitionOperator, QueryableOperator):
    @staticmethod
    def traits(_node: RecentResultsNode) -> Traits:
        return Traits(sender_inputs=())

    def __init__(self, node: RecentResultsNode, context: OperatorContext) -> None:
        self._node = node
        self._store = context.store
        self._frames: list[pl.DataFrame] = []

    def add(self, _sender: Sender, frame: pl.DataFrame) -> None:
        self._frames.append(frame)

    def advance(self, progress: InputProgress, _now_ms: int) -> TimeProgress:
        """Store the buffered results for queries, and return the input's time progress unchanged."""
        frames = self._frames
        self._frames = []
        if frames:
            self._keep(concat_rows(frames))
        return progress.combined

    def _keep(self, results: pl.DataFrame) -> None:
        """Store new results, and delete the frames that are older than the retention time."""
        store = self._store
        newest = max(key_time(store.get(_NEWEST) or _ZERO), _newest_time(results))
        oldest = newest - self._node.keep_ms
        store.put(_NEWEST, time_key(newest))
        for kind in (_FRAME, _TIME):
            store.delete_range(kind, kind + time_key(oldest))
        if results[TIME].to_numpy().min() < oldest:
            results = results.filter(pl.col(TIME) >= oldest)
        for frame in filter(len, [results] if self._node.window_ms is None else results.partition_by(TIME)):
            time = time_key(_newest_time(frame))
            number = store.get(_TIME + time) or _ZERO
            store.put(_FRAME + time + number, frame_to_bytes(frame))
            store.put(_TIME + time, time_key(key_time(number) + 1))

    # For queries.

    def windows(self) -> list[int]:
        """Return the start times of the windows whose results can be queried."""
        if (size_ms := self._node.window_ms) is None:
            return []
        entries = self._store.view.range(_TIME, prefix_end(_TIME))
        return [key_time(key.removeprefix(_TIME)) + 1 - size_ms for key, _ in entries]

    def rows(self, window: int, start: bytes = b"", stop: bytes | None = None) -> Iterator[tuple[bytes, Any]]:
        """Yield the committed results of a window with `start <= key < stop`, in key order."""
        if (results := self._committed(window)) is None:
            return
        keys = self._keys(results)
        is_selected = keys >= pl.Series([start])
        if stop is not None:
            is_selected &= keys < pl.Series([stop])
        places = is_selected.arg_true().gather(keys.filter(is_selected).arg_sort())
        for first in range(0, len(places), _PAGE_ROWS):
            page = places[first : first + _PAGE_ROWS]
            yield from zip(keys.gather(page), self._node.row.from_columns(results[page]), strict=True)

    def _committed(self, window: int) -> pl.DataFrame | None:
        """Return the fields of the results that were not retracted, or None if there are none."""
        node = self._node
        view = self._store.view
        prefix = _FRAME if node.window_ms is None else _FRAME + time_key(window + node.window_ms - 1)
        frames = [frame_from_bytes(data) for _, data in view.range(prefix, prefix_end(prefix))]
        if not frames:
            return None
        results = concat_rows(frames).filter(pl.col(TIME) >= key_time(view.get(_NEWEST) or _ZERO) - node.keep_ms)
        fields = results.select(list(node.row.schema))
        if CHANGE in results.columns and (results[CHANGE] < 0).any():
            changes = pl.DataFrame({"content": group_keys(fields, nulls=True), "is_insert": results[CHANGE] > 0})
            is_insert = pl.col("is_insert")
            remains = is_insert & (is_insert.cum_sum() > (~is_insert).sum()).over("content")
            fields = fields.filter(changes.select(remains).to_series())
        return fields if fields.height else None

    def _keys(self, results: pl.DataFrame) -> pl.Series:
        """Return the key of each result. Without key fields, it is a digest of the row plus a running number."""
        if self._node.key_fields:
            return group_keys(results.select(self._node.key_fields), nulls=True)
        contents = group_keys(results, nulls=True).alias("content")
        numbers = contents.to_frame().select(pl.col("content").cum_count().over("content")).to_series()
        return pl.Series(list(map(numbered_key, map(content_digest, contents), numbers)), dtype=pl.Binary)


def _newest_time(frame: pl.DataFrame) -> int:
    return int(frame[TIME].to_numpy().max())

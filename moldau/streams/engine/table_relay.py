"""Forwards a table's input records to the operators that store its row history for stream-table joins.

Those operators cannot use the table's output, which has only the last change of each key in a commit. A newly added
operator first gets the table's stored rows, so that a join can be added to an existing table.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from itertools import islice

import polars as pl

from moldau.streams.columnar.batch import HEADERS, STREAM_TIME, TIME
from moldau.streams.dsl.row_metadata import stored_metadata
from moldau.streams.engine.shuffle import ShuffleWriter
from moldau.streams.execution.operator import GROUP_KEY, VALUE, OperatorContext
from moldau.streams.operators.versions.topic_versions import STORED
from moldau.streams.state.row_timelines import BEGINNING


class TableRelay:
    """Forwards a table's input records and stored rows to the operators that keep its versions.

    `positions` has, for each operator, the key of the next stored row to send, or None if all were sent.
    """

    def __init__(
        self, context: OperatorContext, shuffles: Sequence[ShuffleWriter], positions: Mapping[str, bytes | None]
    ) -> None:
        self._context = context
        self._sends_headers = bool(stored_metadata(context.plan.step))
        self._shuffles = {shuffle.operator_name: shuffle for shuffle in shuffles if shuffle.is_relay}
        self.positions = {name: positions.get(name, b"") for name in self._shuffles}

    def advance(self, inputs: Iterable[pl.DataFrame]) -> None:
        """Forward input records, and as many stored rows as there is time for. Call this before the table runs."""
        for frame in inputs:
            self._forward(frame)
        for name, position in self.positions.items():
            if position is not None:
                self._context.in_pieces(partial(self._send_piece, name))

    def _forward(self, frame: pl.DataFrame) -> None:
        """Forward input records. A key's stored row goes first, if it may not have been sent yet."""
        for name, shuffle in self._shuffles.items():
            if self.positions[name] is not None:
                keys = frame[GROUP_KEY].unique(maintain_order=True).to_list()
                _send_stored(
                    shuffle, zip(keys, self._context.store.get_many(keys), strict=True), self._context.partition
                )
            headers = [HEADERS] if self._sends_headers and HEADERS in frame.columns else []
            shuffle.add_rows(frame[[GROUP_KEY, VALUE, TIME, STREAM_TIME, *headers]], self._context.partition)

    def _send_piece(self, name: str, most: int) -> int:
        """Send the next batch of stored rows to an operator, and return their number. `most` limits the batch size."""
        if (position := self.positions[name]) is None:
            return 0
        rows = list(islice(self._context.store.range(position), most))
        self.positions[name] = rows[-1][0] + b"\0" if len(rows) == most else None
        _send_stored(self._shuffles[name], rows, self._context.partition)
        return len(rows)


def _send_stored(shuffle: ShuffleWriter, rows: Iterable[tuple[bytes, bytes | None]], sender: int) -> None:
    """Send stored rows with the earliest possible time, so that they precede all later versions."""
    if present := [row for row in rows if row[1] is not None]:
        frame = pl.DataFrame(present, {GROUP_KEY: pl.Binary, VALUE: pl.Binary}, orient="row")
        time = pl.lit(BEGINNING, pl.Int64)
        shuffle.add_rows(
            frame.with_columns(time.alias(TIME), time.alias(STREAM_TIME), pl.lit(True).alias(STORED)), sender
        )

"""Sends the change data capture (CDC) events of a database table to the operator that processes them."""

from __future__ import annotations

import polars as pl

from moldau.streams.columnar.batch import ColumnBatch
from moldau.streams.columnar.binary import are_null
from moldau.streams.columnar.owners import Owners, owner_at
from moldau.streams.engine.shuffle import ShuffleWriter
from moldau.streams.execution.operator import GROUP_KEY


class ChangeShuffleWriter(ShuffleWriter):
    """Repartitions the change data capture (CDC) messages of a database table.

    A message without a key concerns all rows. It is sent to every partition, in order with the other messages.
    """

    def _values(self, batch: ColumnBatch) -> pl.Series:
        """Return the messages, which are already encoded."""
        return pl.Series(batch.selected(), dtype=pl.Binary) if (column := batch.original_json()) is None else column

    def _deliver_all(self, _frame: pl.DataFrame, _senders: Owners) -> bool:
        """Decline, because only `_send` can copy an event to all partitions."""
        return False

    def _send(self, frame: pl.DataFrame, senders: Owners) -> None:
        """Send change events to their keys' partitions, in order. An event without a key goes to all partitions."""
        start = 0
        sender = owner_at(senders, 0)
        for index in are_null(frame[GROUP_KEY]).nonzero()[0].tolist():
            if start < index:
                super()._send(frame[start:index], sender)
            for target in range(self._targets):
                self._send_to(frame[index : index + 1], target, sender)
            start = index + 1
        if start < frame.height:
            super()._send(frame.slice(start), sender)

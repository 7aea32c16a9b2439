"""Sends results to the operator that keeps them for queries."""

from __future__ import annotations

from collections.abc import Callable

import polars as pl

from moldau.streams.columnar.batch import CHANGE, TIME, ColumnBatch
from moldau.streams.columnar.frames import drop_columns, select_columns
from moldau.streams.columnar.owners import Owners, owners_of
from moldau.streams.engine.shuffle import ShuffleWriter
from moldau.streams.execution.error_handling import DroppedRecords, Places
from moldau.streams.execution.operator import GROUP_KEY


class RecentShuffleWriter(ShuffleWriter):
    """Sends results without their keys and source positions to the operator that keeps them for queries.

    That operator stores only values, and never needs a position to report a failed row. Omitting keys and positions
    saves most of the bytes.
    """

    def add(
        self,
        batch: ColumnBatch,
        rejections: DroppedRecords,
        owners: Owners,
        locate: Callable[[Places], list[pl.Series]],  # noqa: ARG002
    ) -> None:
        """Buffer results for the operator that keeps recent results for queries, omitting unneeded columns."""
        for frame in rejections.attempt(batch, self._rows):
            names = [name for name in (*batch.value.schema, TIME, CHANGE, GROUP_KEY) if name in frame.columns]
            self.add_rows(select_columns(frame, names), owners_of(frame, owners))

    def _send_to(self, frame: pl.DataFrame, targets: Owners, sender: int) -> None:
        super()._send_to(drop_columns(frame, GROUP_KEY), targets, sender)

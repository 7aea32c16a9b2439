"""Finds the records that are too late for a step, before they are sent to it.

If late records revise their results, a record is too late only if it is behind its source's horizon. The sender drops
such a record, because it still has the original to keep. The receiving step drops as expired what the sender cannot
know to be too late.
"""

from __future__ import annotations

import numpy as np
import polars as pl

from moldau.streams.aggregation.partial.window_assignment import Mask, late_records
from moldau.streams.columnar.batch import ORIGIN, STREAM_TIME, TIME, ColumnBatch
from moldau.streams.columnar.frames import set_columns
from moldau.streams.dsl.time_rules import Revisions, Timing
from moldau.streams.dsl.windows import Window
from moldau.streams.execution.error_handling import LATE, REVISED, DroppedRecords
from moldau.streams.state.time_progress import FUTURE


def are_late(window: Window | None, timing: Timing, frame: pl.DataFrame, horizon: int) -> Mask:
    """Return a mask of the records that a step with these windows and this timing drops as late."""
    now = frame.get_column(STREAM_TIME).to_numpy()
    if timing.rules.revises:
        now = np.where(now == FUTURE, FUTURE, horizon)
    return late_records(window, timing.grace_ms, frame.get_column(TIME).to_numpy(), now)


def for_revising_step(name: str, revisions: Revisions, batch: ColumnBatch, rejections: DroppedRecords) -> ColumnBatch:
    """Drop the records that are behind the horizon, and give the others a stream time at which they are not late."""
    frame = batch.frame
    times = frame.get_column(TIME).to_numpy()
    now = frame.get_column(STREAM_TIME).to_numpy()
    if (is_behind := (now > times) & (now != FUTURE)).any():
        frame = set_columns(frame, [pl.Series(STREAM_TIME, np.where(is_behind, times, now))])
    if not revisions.takes_any_time and times.min(initial=FUTURE) < rejections.horizon:
        is_late = are_late(revisions.window, revisions.timing, frame, rejections.horizon)
        if is_late.any():
            rejections.missed(name, LATE, frame.get_column(ORIGIN).to_numpy()[is_late])
            frame = frame.filter(~is_late)
    return batch if frame is batch.frame else batch.having(frame)


def without_corrections(name: str, batch: ColumnBatch, places: set[int], rejections: DroppedRecords) -> ColumnBatch:
    """Drop the records with which another program corrects its results, because a step would count them twice."""
    origins = batch.frame.get_column(ORIGIN).to_numpy()
    is_correction = np.isin(origins, list(places))
    rejections.missed(name, REVISED, origins[is_correction])
    return batch.having(batch.frame.filter(~is_correction))

"""Lets the rows of a backlog wait in a queue until the watermark has reached them.

Some senders are always ahead of others, and the rows of another process arrive a commit later than local ones. Sessions
of such rows cannot close yet. Each would be stored, logged, merged with the other senders' rows, and deleted. A queue
stores thousands of rows as one value instead, and most sessions then begin and end within one commit.

Only fragments wait, because their order does not matter. They cannot belong to a session that closes meanwhile, so each
commit has the same results as without the queue. Only queries of open sessions can see the difference.
"""

from __future__ import annotations

import numpy as np
import polars as pl

from moldau.streams.aggregation.session_sliding.fragments import LAST
from moldau.streams.columnar.batch import STREAM_TIME, TIME, concat_rows
from moldau.streams.columnar.binary import are_null
from moldau.streams.columnar.frames import set_columns, take_rows
from moldau.streams.state.formats.shuffle_format import row_bytes
from moldau.streams.state.keyed_store import PIECE_BYTES
from moldau.streams.state.row_queue import RowQueue

ROWS_MIN = 1024  # Fewer rows are cheaper to aggregate at once.
_QUEUED_ROWS_MAX = 1 << 20


def queue_ahead(queue: RowQueue, frames: list[pl.DataFrame], time: int, message_bytes: int) -> list[pl.DataFrame]:
    """Append the fragments that begin after `time` to the queue if that pays, and return the other rows."""
    if not any(LAST in frame.columns for frame in frames):
        return frames
    frame = concat_rows(frames)
    times = frame[TIME].to_numpy()
    is_ahead = (times > time) & ~are_null(frame[LAST])
    indexes = np.flatnonzero(is_ahead)
    if not ROWS_MIN <= len(indexes) <= _QUEUED_ROWS_MAX - len(queue):
        return frames
    ahead = take_rows(frame, indexes[times[indexes].argsort(kind="stable")])
    # The queue is ordered by stream time. A fragment no longer needs its own, because its records were not late.
    ahead = set_columns(ahead, [ahead[TIME].alias(STREAM_TIME)])
    chunk_bytes = min(PIECE_BYTES, message_bytes) // 2
    for chunk in ahead.iter_slices(max(1, chunk_bytes // row_bytes(ahead))):
        queue.append(chunk)
    return [take_rows(frame, np.flatnonzero(~is_ahead))] if ahead.height < frame.height else []


def take_due(queue: RowQueue, time: int, most: int) -> list[pl.DataFrame]:
    """Remove and return the leading rows, until none with a stream time up to `time` is left. Take at most `most`."""
    frames = []
    while most and queue and queue.earliest <= time:
        chunk = queue.peek_ranges(most, size=1)[0]
        # If the first row is not due, it must make way for a due row that was queued after it.
        count = int(chunk.times.searchsorted(time, "right")) or len(chunk.times)
        frames.append(chunk.head(count).sliced())
        queue.consume(count)
        most -= count
    return frames

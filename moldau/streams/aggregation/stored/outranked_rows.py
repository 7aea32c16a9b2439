"""Sets aside the input rows of a windowed `top` or `bottom` that better rows outrank, if late records revise them.

Any of the better rows may be retracted, so no row can be dropped. But most never are, and storing the other rows as
whole frames is much cheaper than ranking each of them in the store:

    "n" + window + count    an Arrow IPC stream; `count` is the `time_key` of the window's rows up to this frame's last
"""

from __future__ import annotations

import io
from contextlib import suppress

import polars as pl

from moldau.streams.aggregation.elements import SIGN
from moldau.streams.aggregation.stored.ranked_rows import ROWS_MIN, RankFilter
from moldau.streams.aggregation.stored.stored_groups import WINDOW
from moldau.streams.columnar.batch import concat_rows, row_numbers
from moldau.streams.state.keyed_store import KeyedStore, key_time, prefix_end, time_key

OUTRANKED = b"n"
_NUMBER = "\0outranked_number"


def rows_to_rank(frame: pl.DataFrame, store: KeyedStore, ranks: RankFilter | None) -> pl.DataFrame:
    """Return the rows that have to be aggregated now. `frame` needs the columns WINDOW and SIGN.

    A window with a retraction gets back all its rows. The other windows set aside what `ranks` finds outranked.
    """
    retracted = frame[WINDOW].filter(frame[SIGN] < 0).unique().sort().to_list()
    earlier = [rows for window in retracted for rows in _take(store, window)]
    if ranks is not None and frame.height >= ROWS_MIN:
        frame = _without_outranked(frame, ~frame[WINDOW].is_in(retracted), store, ranks)
    return concat_rows([*earlier, frame]) if earlier else frame


def outranked_count(store: KeyedStore, window: int) -> int:
    """Return the number of rows that a window has set aside."""
    prefix = OUTRANKED + time_key(window)
    for key, _ in store.range(prefix, prefix_end(prefix), reverse=True):
        return key_time(key[len(prefix) :])
    return 0


def _without_outranked(frame: pl.DataFrame, may_wait: pl.Series, store: KeyedStore, ranks: RankFilter) -> pl.DataFrame:
    """Store those of the marked rows that are outranked, and return all other rows."""
    numbered = frame.hstack([row_numbers(_NUMBER, frame.height)])
    best = None
    with suppress(pl.exceptions.PolarsError):  # The aggregation will report the failing row.
        best = ranks.ranked(numbered)[_NUMBER]
    if best is None:
        return frame
    is_outranked = may_wait.clone().scatter(best, False)
    for rows in frame.filter(is_outranked).partition_by(WINDOW):
        window = rows[WINDOW][0]
        count = outranked_count(store, window) + rows.height
        data = rows.write_ipc_stream(None, compression="lz4").getvalue()
        store.put(OUTRANKED + time_key(window) + time_key(count), data)
    return frame.filter(~is_outranked)


def _take(store: KeyedStore, window: int) -> list[pl.DataFrame]:
    """Remove the rows that a window has set aside from the store, and return them."""
    prefix = OUTRANKED + time_key(window)
    entries = list(store.range(prefix, prefix_end(prefix)))
    for key, _ in entries:
        store.delete(key)
    return [pl.read_ipc_stream(io.BytesIO(data)) for _, data in entries]

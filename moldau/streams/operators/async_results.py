"""Stores what an async function has returned for each row of a table.

    "v" + key     the encoded results, as a msgpack array; it is empty for a row that was filtered or has failed

Such a function usually calls another system. Calling it again with a row's old value might not reproduce the result
that has to be retracted, so the stored result is used. The function is called again only if the row was processed by an
older Moldau release, which stored no results.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import msgspec

from moldau.streams.columnar.batch import KEY, ColumnBatch
from moldau.streams.columnar.serde import Broken, ValueSerde
from moldau.streams.operators.row_results import RowResults
from moldau.streams.state.keyed_store import prefix_end

_RESULTS = b"v"
_decode = msgspec.msgpack.Decoder(list[bytes]).decode


class AsyncResults(RowResults):
    """Stores the results for a table in the order of its keys, so that queries can read them."""

    def ids(self, batch: ColumnBatch) -> list[bytes]:
        return [_RESULTS + (key or b"") for key in batch.frame[KEY]]

    def _entry(self, row: bytes) -> dict[bytes, int]:
        """Return the row's stored result with a count of 1, or an empty dict."""
        return {stored: 1} if (stored := self._store.get(row)) else {}

    def _save(self, row: bytes, entry: dict[bytes, int], stream_time: int) -> None:  # noqa: ARG002
        self._store.put_or_delete(row, next(iter(entry), None))

    def committed(self, serde: ValueSerde, start: bytes, stop: bytes | None) -> Iterator[tuple[bytes, Any]]:
        """Yield each key with its result as of the last commit, for `start <= key < stop`."""
        end = prefix_end(_RESULTS) if stop is None else _RESULTS + stop
        for key, entry in self._store.view.range(_RESULTS + start, end):
            for result in decoded_results(serde, _decode(entry)):
                yield key[1:], result


def decoded_results(serde: ValueSerde, stored: Sequence[bytes]) -> list[Any]:
    """Decode the stored results of a user's function."""
    try:
        return serde.decode(stored)
    except Broken:  # The function returned the wrong type. Decode it as plain JSON, so that it can be retracted.
        return list(map(msgspec.json.decode, stored))

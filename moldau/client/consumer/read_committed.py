"""Filters fetched batches for read_committed.

A Fetch response contains the batches of aborted transactions, and lists those transactions so that the client can drop
them.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Iterable, Iterator, Sequence

from moldau.core.protocol.batch import RecordBatch
from moldau.core.protocol.messages.fetch import AbortedTransaction

_MARKER = struct.Struct(">hh")  # a control record's key: version, type
_ABORT = 0


def committed_batches(batches: Iterable[RecordBatch], aborted: Sequence[AbortedTransaction]) -> Iterator[RecordBatch]:
    """Yield the data batches, and skip control batches and the batches of `aborted` transactions."""
    to_come = deque(sorted(aborted, key=lambda transaction: transaction.first_offset))
    aborting: set[int] = set()
    for batch in batches:
        while to_come and to_come[0].first_offset <= batch.last_offset:
            aborting.add(to_come.popleft().producer_id)
        if batch.is_control:
            if batch.producer_id in aborting and _is_abort(batch):
                aborting.discard(batch.producer_id)  # the marker ends this producer's aborted transaction
        elif not (batch.is_transactional and batch.producer_id in aborting):
            yield batch


def _is_abort(batch: RecordBatch) -> bool:
    key = next(batch.records()).key
    return key is not None and len(key) >= _MARKER.size and _MARKER.unpack_from(key)[1] == _ABORT

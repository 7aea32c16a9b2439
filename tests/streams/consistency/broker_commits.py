"""Reconstructs a program's commits from the logs of a single broker.

The batches of a transaction have no common id. But the broker's clock stamps both the committed offsets and the
markers, and a transaction's markers come after its own offsets and before those of the producer's next transaction.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from moldau.core.protocol import codec
from moldau.core.protocol.batch import read_batches
from moldau.core.protocol.stored.groups import OffsetCommitKey, OffsetCommitValue
from tests.streams.consistency.commits import Change, Partition
from tests.support.wire.connection import Wire
from tests.support.wire.simple_requests import Topic, fetch, fetch_partition

_OFFSETS = ("__consumer_offsets", 0)  # the broker must have only this partition of the topic
_COMMIT_MARKER = b"\0\0\0\1"


class Transaction(NamedTuple):
    producer_id: int
    time_ms: int  # when its offsets reached the broker
    offsets: dict[Partition, int]
    changes: dict[str, list[Change]]


def read_transactions(wire: Wire, outputs: Iterable[Partition] = ()) -> list[Transaction]:
    """Return the committed transactions in order, with their records in `outputs`."""
    transactions = []
    for producer_id, _, records in _committed(wire, _OFFSETS):
        keys = [_decode(OffsetCommitKey, 0, key) for key, _ in records]
        values = [_decode(OffsetCommitValue, int.from_bytes(value[:2]), value) for _, value in records]
        offsets = {(key.topic, key.partition): value.offset for key, value in zip(keys, values, strict=True)}
        transactions.append(Transaction(producer_id, values[0].commit_timestamp, offsets, {}))
    for place in outputs:
        for producer_id, marker_ms, records in _committed(wire, place):
            earlier = [each for each in transactions if each.producer_id == producer_id and each.time_ms <= marker_ms]
            earlier[-1].changes.setdefault(place[0], []).extend(records)
    return transactions


def _decode(kind: type, version: int, data: bytes) -> Any:
    """Decode a coordinator's key or value, which follows two bytes with its type or version."""
    return codec.decoder(kind, version)(data, 2, len(data))[0]


def _committed(wire: Wire, place: Partition) -> Iterator[tuple[int, int, list[Change]]]:
    """Yield the producer id, the marker's time and the records of each committed transaction in a partition."""
    topic, partition = place
    uncommitted = defaultdict[int, list[Change]](list)
    position = 0
    while data := fetch(wire, Topic(topic, bytes(16)), fetch_partition(partition, position))[0].records:
        for batch in read_batches(data, cut_tail=True):
            position = batch.next_offset
            if batch.is_control:
                records = uncommitted.pop(batch.producer_id, [])
                if records and next(batch.records()).key == _COMMIT_MARKER:
                    yield batch.producer_id, batch.max_timestamp, records
            elif batch.is_transactional:
                uncommitted[batch.producer_id] += [(record.key, record.value) for record in batch.records()]

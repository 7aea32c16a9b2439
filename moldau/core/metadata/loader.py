"""Replays metadata records and stored batches into an image, and dumps an image as snapshot records.

Metadata transactions (KIP-868) are buffered until they end, and dropped if aborted. Only Apache Kafka writes them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from moldau.core.base.errors import CorruptData
from moldau.core.metadata import features, producer_ids
from moldau.core.metadata.brokers import broker_records
from moldau.core.metadata.configs import config_records
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.image import verbatim_records
from moldau.core.metadata.image.metadata_delta import MetadataDelta
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.security import acls, client_quotas
from moldau.core.metadata.topics import topic_records
from moldau.core.protocol.stored.metadata import AbortTransactionRecord, BeginTransactionRecord, EndTransactionRecord

_AREAS = (features, broker_records, topic_records, config_records, producer_ids, acls, client_quotas, verbatim_records)

_REPLAY: dict[type, Callable[[MetadataDelta, Any], None]] = {
    record: replay for area in _AREAS for record, replay in area.REPLAY.items()
}


def replay(draft: MetadataDelta, record: MetadataRecord) -> None:
    """Apply one record to a metadata delta. Raise CorruptData if the record is invalid."""
    handler = _REPLAY.get(type(record))
    if handler is None:
        raise CorruptData(f"metadata holds an unexpected {type(record).__name__}")
    handler(draft, record)


def dump(image: MetadataImage) -> Iterator[MetadataRecord]:
    """Yield the snapshot records of an image, in replay order."""
    for area in _AREAS:
        yield from area.dump(image)


class MetadataLoader:
    """Replays many batches into one new image. `transaction` is the previous loader's open transaction."""

    def __init__(self, base: MetadataImage, transaction: list[MetadataRecord] | None = None) -> None:
        self._draft = MetadataDelta(base)
        self._offset = base.offset
        self._epoch = base.epoch
        self._timestamp_ms = base.timestamp_ms
        self.transaction = transaction  # the buffered records of the open transaction, if any

    def replay(self, records: Iterable[MetadataRecord], offset: int, epoch: int, timestamp_ms: int) -> None:
        """Replay a batch whose last offset is `offset`. Raise CorruptData for an invalid record."""
        for record in records:
            self._take(record)
        self._offset = offset
        self._epoch = epoch
        self._timestamp_ms = max(self._timestamp_ms, timestamp_ms)

    def image(self) -> MetadataImage:
        """Return the image after the last batch, leaving out the records of an open transaction.

        Do not use the loader afterwards.
        """
        return self._draft.freeze(self._offset, self._epoch, self._timestamp_ms)

    @property
    def in_transaction(self) -> bool:
        """Whether a transaction is open. The next writer must abort it first."""
        return self.transaction is not None

    def _take(self, record: MetadataRecord) -> None:
        """Apply a record, or buffer it until the open metadata transaction ends."""
        if isinstance(record, BeginTransactionRecord):
            self.transaction = []
        elif isinstance(record, AbortTransactionRecord):
            self.transaction = None
        elif isinstance(record, EndTransactionRecord):
            held = self.transaction or []
            self.transaction = None
            for buffered in held:
                replay(self._draft, buffered)
        elif self.transaction is not None:
            self.transaction.append(record)
        else:
            replay(self._draft, record)

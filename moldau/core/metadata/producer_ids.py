"""Allocates unique blocks of producer ids, and replays their records."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.options import LONG_MAX
from moldau.core.metadata.decision import Decision
from moldau.core.metadata.image.metadata_delta import MetadataDelta
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.protocol.stored.metadata import ProducerIdsRecord

BLOCK_SIZE = 1000


def decide_block(image: MetadataImage, broker_id: int, broker_epoch: int) -> Decision[range | Refusal]:
    """Allocate the next block of producer ids to a broker.

    The result is an error if the broker is not registered with this epoch, or if no ids are left.
    """
    broker = image.brokers.get(broker_id)
    if broker is None:
        return Decision([], Refusal(ErrorCode.BROKER_ID_NOT_REGISTERED, f"broker {broker_id} is not registered"))
    if broker.epoch != broker_epoch:
        text = f"broker {broker_id} is registered in epoch {broker.epoch}, not {broker_epoch}"
        return Decision([], Refusal(ErrorCode.STALE_BROKER_EPOCH, text))
    first = image.next_producer_id
    if first > LONG_MAX - BLOCK_SIZE:
        return Decision([], Refusal(ErrorCode.UNKNOWN_SERVER_ERROR, "there are no producer ids left"))
    record = ProducerIdsRecord(broker_id=broker_id, broker_epoch=broker_epoch, next_producer_id=first + BLOCK_SIZE)
    return Decision([record], range(first, first + BLOCK_SIZE))


def _replay(draft: MetadataDelta, record: ProducerIdsRecord) -> None:
    draft.next_producer_id = max(draft.next_producer_id, record.next_producer_id)


REPLAY: dict[type, Callable[[MetadataDelta, Any], None]] = {ProducerIdsRecord: _replay}


def dump(image: MetadataImage) -> Iterator[ProducerIdsRecord]:
    """Yield the snapshot record of the next producer id, if a block was ever allocated."""
    if image.next_producer_id:
        yield ProducerIdsRecord(broker_id=-1, broker_epoch=-1, next_producer_id=image.next_producer_id)

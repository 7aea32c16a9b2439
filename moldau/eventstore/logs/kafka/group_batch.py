"""Encodes the writes of several callers, each with its own id and trace, as one record batch."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.client.events.event_batches import encode_events
from moldau.core.protocol.batch import HEADER_SIZE, pack_batch, renumbered
from moldau.eventstore.logs.kafka.planning import WriteRequest
from moldau.eventstore.logs.log import StreamWrite


def encode_group(writes: Sequence[tuple[WriteRequest, StreamWrite]], now_ms: int) -> bytes:
    """Encode several callers' writes as one record batch, which guarantees consecutive offsets."""
    batches = [encode_events([write], request.id, now_ms, request.trace) for request, write in writes]
    count = sum(len(write.events) for _, write in writes)
    records = renumbered(b"".join(batch[HEADER_SIZE:] for batch in batches), count)
    return pack_batch(records, count=count, timestamp=now_ms, leader_epoch=-1)

"""Encodes the writes of several callers, each with its own id and trace, as one record batch."""

from __future__ import annotations

from collections.abc import Sequence

from moldau.client.events.event_batches import encode_events
from moldau.core.protocol.batch import HEADER_SIZE, pack_batch
from moldau.core.protocol.primitives import read_zigzag, zigzag
from moldau.eventstore.logs.kafka.planning import WriteRequest
from moldau.eventstore.logs.log import StreamWrite

_TIME_BYTES_MAX = 10


def encode_group(writes: Sequence[tuple[WriteRequest, StreamWrite]], now_ms: int) -> bytes:
    """Encode several callers' writes as one record batch, which guarantees consecutive offsets."""
    parts: list[bytes] = []
    count = 0
    for request, write in writes:
        batch, position = encode_events([write], request.id, now_ms, request.trace), HEADER_SIZE
        while position < len(batch):
            length, start = read_zigzag(batch, position)
            # A record starts with its attributes, its time, and its offset within the batch.
            _, offset_at = read_zigzag(batch, start + 1, _TIME_BYTES_MAX)
            _, rest = read_zigzag(batch, offset_at)
            position = start + length
            body = batch[start:offset_at] + zigzag(count) + batch[rest:position]
            parts += (zigzag(len(body)), body)
            count += 1
    return pack_batch(b"".join(parts), count=count, timestamp=now_ms, leader_epoch=-1)

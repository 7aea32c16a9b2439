"""AllocateProducerIds (API key 67): a broker gets a block of producer ids. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import int16, int32, int64, message


@message("request", 67, "0", flexible="0+")
class AllocateProducerIdsRequest:
    broker_id: int = int32(entity="brokerId")
    broker_epoch: int = int64(default=-1)


@message("response", 67, "0", flexible="0+")
class AllocateProducerIdsResponse:
    """The first id and the size of the block."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    producer_id_start: int = int64(entity="producerId")
    producer_id_len: int = int32()

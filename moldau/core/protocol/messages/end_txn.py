"""EndTxn (API key 26): a producer commits or aborts its transaction. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import boolean, int16, int32, int64, message, string


@message("request", 26, "0-5", flexible="3+")
class EndTxnRequest:
    transactional_id: str = string(entity="transactionalId")
    producer_id: int = int64(entity="producerId")
    producer_epoch: int = int16()
    committed: bool = boolean()


@message("response", 26, "0-5", flexible="3+")
class EndTxnResponse:
    """The error code; from v5, the producer id and epoch for the next transaction."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    producer_id: int = int64("5+", default=-1, ignorable=True, entity="producerId")
    producer_epoch: int = int16("5+", default=-1, ignorable=True)

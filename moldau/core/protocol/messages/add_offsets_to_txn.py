"""AddOffsetsToTxn (API key 25): adds a group's offsets to a transaction. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import int16, int32, int64, message, string


@message("request", 25, "0-4", flexible="3+")
class AddOffsetsToTxnRequest:
    """The transaction, its producer, and the group id."""

    transactional_id: str = string(entity="transactionalId")
    producer_id: int = int64(entity="producerId")
    producer_epoch: int = int16()
    group_id: str = string(entity="groupId")


@message("response", 25, "0-4", flexible="3+")
class AddOffsetsToTxnResponse:
    throttle_time_ms: int = int32()
    error_code: int = int16()

"""ListTransactions (API key 66): the transactional ids that a broker coordinates. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, int16, int32, int64, message, string, struct


@message("request", 66, "0-2", flexible="0+")
class ListTransactionsRequest:
    """The filters for the listing. A filter that is empty, -1 or null matches everything."""

    state_filters: list[str] = array(string())
    producer_id_filters: list[int] = array(int64(), entity="producerId")
    duration_filter: int = int64("1+", default=-1)
    transactional_id_pattern: str | None = string("2+", nullable="2+", default=None)


@struct
class TransactionState:
    transactional_id: str = string(entity="transactionalId")
    producer_id: int = int64(entity="producerId")
    transaction_state: str = string()


@message("response", 66, "0-2", flexible="0+")
class ListTransactionsResponse:
    """The matching transactional ids, each with its producer id and state."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    unknown_state_filters: list[str] = array(string())
    transaction_states: list[TransactionState] = array(TransactionState)

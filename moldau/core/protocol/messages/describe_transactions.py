"""DescribeTransactions (API key 65): the state of transactional ids. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, int16, int32, int64, message, string, struct


@message("request", 65, "0", flexible="0+")
class DescribeTransactionsRequest:
    transactional_ids: list[str] = array(string(), entity="transactionalId")


@struct
class TopicData:
    topic: str = string(entity="topicName")
    partitions: list[int] = array(int32())


@struct
class TransactionState:
    error_code: int = int16()
    transactional_id: str = string(entity="transactionalId")
    transaction_state: str = string()
    transaction_timeout_ms: int = int32()
    transaction_start_time_ms: int = int64()
    producer_id: int = int64(entity="producerId")
    producer_epoch: int = int16()
    topics: list[TopicData] = array(TopicData)


@message("response", 65, "0", flexible="0+")
class DescribeTransactionsResponse:
    """The producer, state and partitions of each transactional id."""

    throttle_time_ms: int = int32()
    transaction_states: list[TransactionState] = array(TransactionState)

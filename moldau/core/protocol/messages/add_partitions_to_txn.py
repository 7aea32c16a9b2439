"""AddPartitionsToTxn (API key 24): partitions that a transaction is about to write to. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import (
    EXTENSION_TAGS_FROM,
    array,
    boolean,
    int16,
    int32,
    int64,
    message,
    string,
    struct,
    uuid,
)


@struct
class AddPartitionsToTxnTopic:
    name: str = string(entity="topicName")
    partitions: list[int] = array(int32())
    # A Moldau extension, which Apache Kafka ignores.
    topic_id: bytes = uuid("4+", tag=EXTENSION_TAGS_FROM, ignorable=True)


@struct
class AddPartitionsToTxnTransaction:
    transactional_id: str = string("4+", entity="transactionalId")
    producer_id: int = int64("4+", entity="producerId")
    producer_epoch: int = int16("4+")
    verify_only: bool = boolean("4+")
    topics: list[AddPartitionsToTxnTopic] = array(AddPartitionsToTxnTopic, "4+")


@message("request", 24, "0-5", flexible="3+")
class AddPartitionsToTxnRequest:
    """The partitions to add. Clients send one transaction (up to v3), and brokers send several (from v4)."""

    transactions: list[AddPartitionsToTxnTransaction] = array(AddPartitionsToTxnTransaction, "4+")
    v3_and_below_transactional_id: str = string("0-3", entity="transactionalId")
    v3_and_below_producer_id: int = int64("0-3", entity="producerId")
    v3_and_below_producer_epoch: int = int16("0-3")
    v3_and_below_topics: list[AddPartitionsToTxnTopic] = array(AddPartitionsToTxnTopic, "0-3")


@struct
class AddPartitionsToTxnPartitionResult:
    partition_index: int = int32()
    partition_error_code: int = int16()


@struct
class AddPartitionsToTxnTopicResult:
    name: str = string(entity="topicName")
    results_by_partition: list[AddPartitionsToTxnPartitionResult] = array(AddPartitionsToTxnPartitionResult)


@struct
class AddPartitionsToTxnResult:
    transactional_id: str = string("4+", entity="transactionalId")
    topic_results: list[AddPartitionsToTxnTopicResult] = array(AddPartitionsToTxnTopicResult, "4+")


@message("response", 24, "0-5", flexible="3+")
class AddPartitionsToTxnResponse:
    throttle_time_ms: int = int32()
    error_code: int = int16("4+", ignorable=True)
    results_by_transaction: list[AddPartitionsToTxnResult] = array(AddPartitionsToTxnResult, "4+")
    results_by_topic_v3_and_below: list[AddPartitionsToTxnTopicResult] = array(AddPartitionsToTxnTopicResult, "0-3")

"""AlterPartition (API key 56): a leader changes the in-sync replicas of its partitions. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, int8, int16, int32, int64, message, struct, uuid


@struct
class BrokerState:
    broker_id: int = int32("3+", entity="brokerId")
    broker_epoch: int = int64("3+", default=-1)


@struct(name="PartitionData")
class AlteredPartition:
    partition_index: int = int32()
    leader_epoch: int = int32()
    new_isr: list[int] = array(int32(), "0-2", entity="brokerId")
    new_isr_with_epochs: list[BrokerState] = array(BrokerState, "3+")
    leader_recovery_state: int = int8("1+")
    partition_epoch: int = int32()


@struct(name="TopicData")
class AlteredTopic:
    topic_id: bytes = uuid("2+", ignorable=True)
    partitions: list[AlteredPartition] = array(AlteredPartition)


@message("request", 56, "2-3", flexible="0+")
class AlterPartitionRequest:
    """The proposed ISRs, with each replica's broker epoch."""

    broker_id: int = int32(entity="brokerId")
    broker_epoch: int = int64(default=-1)
    topics: list[AlteredTopic] = array(AlteredTopic)


@struct
class PartitionData:
    partition_index: int = int32()
    error_code: int = int16()
    leader_id: int = int32(entity="brokerId")
    leader_epoch: int = int32()
    isr: list[int] = array(int32(), entity="brokerId")
    leader_recovery_state: int = int8("1+", ignorable=True)
    partition_epoch: int = int32()


@struct
class TopicData:
    topic_id: bytes = uuid("2+", ignorable=True)
    partitions: list[PartitionData] = array(PartitionData)


@message("response", 56, "2-3", flexible="0+")
class AlterPartitionResponse:
    """The new state or an error, per partition."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    topics: list[TopicData] = array(TopicData)

"""ReadShareGroupState (API key 84): a leader loads the state of share-partitions. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import EXTENSION_TAGS_FROM, array, int16, int32, int64, message, string, struct, uuid
from moldau.core.protocol.stored.share_state import StateBatch as StateBatch


@struct
class PartitionData:
    partition: int = int32()
    leader_epoch: int = int32()


@struct
class ReadStateData:
    topic_id: bytes = uuid()
    partitions: list[PartitionData] = array(PartitionData)


@message("request", 84, "0", flexible="0+")
class ReadShareGroupStateRequest:
    group_id: str = string()
    topics: list[ReadStateData] = array(ReadStateData)


@struct
class PartitionResult:
    partition: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)
    state_epoch: int = int32()
    start_offset: int = int64()
    state_batches: list[StateBatch] = array(StateBatch)
    log_epoch: int = int32(default=-1, tag=EXTENSION_TAGS_FROM)  # this field and the next are Moldau extensions
    log_epoch_start: int = int64(tag=EXTENSION_TAGS_FROM + 1)


@struct
class ReadStateResult:
    topic_id: bytes = uuid()
    partitions: list[PartitionResult] = array(PartitionResult)


@message("response", 84, "0", flexible="0+")
class ReadShareGroupStateResponse:
    results: list[ReadStateResult] = array(ReadStateResult)

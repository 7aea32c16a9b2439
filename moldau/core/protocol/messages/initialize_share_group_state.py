"""InitializeShareGroupState (API key 83): creates or resets the state of share-partitions. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.messages.write_share_group_state import PartitionResult as PartitionResult
from moldau.core.protocol.schema import EXTENSION_TAGS_FROM, array, int32, int64, message, string, struct, uuid


@struct
class PartitionData:
    partition: int = int32()
    state_epoch: int = int32()
    start_offset: int = int64()
    log_epoch: int = int32(default=-1, tag=EXTENSION_TAGS_FROM)  # this field and the next are Moldau extensions
    log_epoch_start: int = int64(tag=EXTENSION_TAGS_FROM + 1)


@struct
class InitializeStateData:
    topic_id: bytes = uuid()
    partitions: list[PartitionData] = array(PartitionData)


@message("request", 83, "0", flexible="0+")
class InitializeShareGroupStateRequest:
    group_id: str = string()
    topics: list[InitializeStateData] = array(InitializeStateData)


@struct
class InitializeStateResult:
    topic_id: bytes = uuid()
    partitions: list[PartitionResult] = array(PartitionResult)


@message("response", 83, "0", flexible="0+")
class InitializeShareGroupStateResponse:
    results: list[InitializeStateResult] = array(InitializeStateResult)

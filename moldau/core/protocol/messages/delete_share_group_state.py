"""DeleteShareGroupState (API key 86): deletes the state of share-partitions. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.messages.write_share_group_state import PartitionResult as PartitionResult
from moldau.core.protocol.schema import array, int32, message, string, struct, uuid


@struct
class PartitionData:
    partition: int = int32()


@struct
class DeleteStateData:
    topic_id: bytes = uuid()
    partitions: list[PartitionData] = array(PartitionData)


@message("request", 86, "0", flexible="0+")
class DeleteShareGroupStateRequest:
    group_id: str = string()
    topics: list[DeleteStateData] = array(DeleteStateData)


@struct
class DeleteStateResult:
    topic_id: bytes = uuid()
    partitions: list[PartitionResult] = array(PartitionResult)


@message("response", 86, "0", flexible="0+")
class DeleteShareGroupStateResponse:
    results: list[DeleteStateResult] = array(DeleteStateResult)

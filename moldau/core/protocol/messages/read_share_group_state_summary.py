"""ReadShareGroupStateSummary (API key 87): the progress of share-partitions. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.messages.read_share_group_state import PartitionData as PartitionData
from moldau.core.protocol.schema import (
    EXTENSION_TAGS_FROM,
    array,
    boolean,
    int8,
    int16,
    int32,
    int64,
    message,
    string,
    struct,
    uuid,
)

# In Moldau, this request can also notify a partition's leader of one of these events.
STATE_CREATED = 1
STATE_CHANGED = 2
LEADER_CHANGED = 3


@struct
class ReadStateSummaryData:
    topic_id: bytes = uuid()
    partitions: list[PartitionData] = array(PartitionData)


@message("request", 87, "0-1", flexible="0+")
class ReadShareGroupStateSummaryRequest:
    group_id: str = string()
    topics: list[ReadStateSummaryData] = array(ReadStateSummaryData)
    wants_backup_age: bool = boolean(tag=EXTENSION_TAGS_FROM)  # this field and the next are Moldau extensions
    notice: int = int8(tag=EXTENSION_TAGS_FROM + 1)


@struct
class PartitionResult:
    partition: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)
    state_epoch: int = int32()
    leader_epoch: int = int32()
    start_offset: int = int64()
    delivery_complete_count: int = int32("1+", default=-1, ignorable=True)


@struct
class ReadStateSummaryResult:
    topic_id: bytes = uuid()
    partitions: list[PartitionResult] = array(PartitionResult)


@message("response", 87, "0-1", flexible="0+")
class ReadShareGroupStateSummaryResponse:
    results: list[ReadStateSummaryResult] = array(ReadStateSummaryResult)
    backup_age_ms: int = int64(default=-1, tag=EXTENSION_TAGS_FROM)  # time since a backup of the share state

"""The records of `__share_group_state`. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import (
    EXTENSION_TAGS_FROM,
    array,
    int8,
    int16,
    int32,
    int64,
    message,
    string,
    struct,
    uuid,
)


@message("coordinator-key", 0, "0")
class ShareSnapshotKey:
    group_id: str = string()
    topic_id: bytes = uuid()
    partition: int = int32()


@struct
class StateBatch:
    first_offset: int = int64()
    last_offset: int = int64()
    delivery_state: int = int8()
    delivery_count: int = int16()


@message("coordinator-value", 0, "0", flexible="0+")
class ShareSnapshotValue:
    snapshot_epoch: int = int32()
    state_epoch: int = int32()
    leader_epoch: int = int32()
    start_offset: int = int64()
    delivery_complete_count: int = int32(default=-1, tag=0)
    create_timestamp: int = int64()
    write_timestamp: int = int64()
    state_batches: list[StateBatch] = array(StateBatch)
    log_epoch: int = int32(default=-1, tag=EXTENSION_TAGS_FROM)  # this field and the next are Moldau extensions
    log_epoch_start: int = int64(tag=EXTENSION_TAGS_FROM + 1)


@message("coordinator-key", 1, "0")
class ShareUpdateKey:
    group_id: str = string()
    topic_id: bytes = uuid()
    partition: int = int32()


@message("coordinator-value", 1, "0", flexible="0+")
class ShareUpdateValue:
    snapshot_epoch: int = int32()
    leader_epoch: int = int32()
    start_offset: int = int64()
    delivery_complete_count: int = int32(default=-1, tag=0)
    state_batches: list[StateBatch] = array(StateBatch)
    log_epoch: int = int32(default=-1, tag=EXTENSION_TAGS_FROM)  # this field and the next are Moldau extensions
    log_epoch_start: int = int64(tag=EXTENSION_TAGS_FROM + 1)

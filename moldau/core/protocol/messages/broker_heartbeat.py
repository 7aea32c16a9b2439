"""BrokerHeartbeat (API key 63): keeps a broker's session alive. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import EXTENSION_TAGS_FROM, array, boolean, int16, int32, int64, message, struct, uuid

UNUSABLE_LOG = -1  # as the end offset of a replica that is offline, or knows that it has lost its newest records


@struct
class EpochStart:
    epoch: int = int32()
    start_offset: int = int64()


@struct
class ReplicaLogEnd:
    """Moldau's: where a replica's log ends while its partition has no leader in `leader_epoch`.

    `confirmed`: it has been in sync since its last crash. `damaged`: it knows of records that it cannot read.
    `epochs`: the newest leader epochs in the log.
    """

    topic_id: bytes = uuid()
    partition: int = int32()
    leader_epoch: int = int32()
    end_offset: int = int64()
    confirmed: bool = boolean()
    damaged: bool = boolean()
    epochs: list[EpochStart] = array(EpochStart)


@message("request", 63, "0-2", flexible="0+")
class BrokerHeartbeatRequest:
    """The broker's metadata offset, its desired state, and its offline and cordoned directories."""

    broker_id: int = int32(entity="brokerId")
    broker_epoch: int = int64(default=-1)
    current_metadata_offset: int = int64()
    want_fence: bool = boolean()
    want_shut_down: bool = boolean()
    offline_log_dirs: list[bytes] = array(uuid(), "1+", tag=0)
    cordoned_log_dirs: list[bytes] | None = array(uuid(), "2+", tag=1, nullable="2+", default=None)
    log_ends: list[ReplicaLogEnd] = array(ReplicaLogEnd, tag=EXTENSION_TAGS_FROM)  # Apache Kafka skips the field


@message("response", 63, "0-2", flexible="0+")
class BrokerHeartbeatResponse:
    """Whether the broker is caught up, is fenced, and should shut down."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    is_caught_up: bool = boolean()
    is_fenced: bool = boolean(default=True)
    should_shut_down: bool = boolean()

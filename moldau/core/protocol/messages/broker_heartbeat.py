"""BrokerHeartbeat (API key 63): keeps a broker's session alive. Declarations only."""

from __future__ import annotations

from struct import Struct

from moldau.core.protocol.schema import (
    EXTENSION_TAGS_FROM,
    array,
    boolean,
    int16,
    int32,
    int64,
    message,
    octets,
    string,
    struct,
    uuid,
)

UNUSABLE_LOG = -1  # reported as the end offset if a replica is offline or has lost its newest records
# One replica's topic id, partition, size and traffic. The rows are sent as packed bytes, so that the controller does
# not have to decode them on its event loop.
REPLICA_LOAD = Struct(">16siqq")
UNMEASURED = -1  # reported as the traffic of a replica that is too new to have been measured


@struct
class EpochStart:
    epoch: int = int32()
    start_offset: int = int64()


@struct
class ReplicaLogEnd:
    """Reports where a replica's log ends. This struct is a Moldau extension.

    It is sent while the partition has no leader in `leader_epoch`.

    `confirmed` means that the replica has been in sync since its last crash. `damaged` means that the replica has
    unreadable records. `epochs` lists the newest leader epochs in the log.
    """

    topic_id: bytes = uuid()
    partition: int = int32()
    leader_epoch: int = int32()
    end_offset: int = int64()
    confirmed: bool = boolean()
    damaged: bool = boolean()
    epochs: list[EpochStart] = array(EpochStart)


@struct
class ReplicaSize:
    topic_id: bytes = uuid()
    partition: int = int32()
    size: int = int64()


@struct
class BrokerLoadReport:
    """A Moldau extension that reports a broker's disk usage and traffic. Traffic is in bytes per second.

    `replicas` holds a packed `REPLICA_LOAD` row for each replica, and `moving` repeats the replicas that are being
    reassigned. `deleted_bytes` counts deleted data that is still on the disks. `own_topic` is the broker's audit log
    topic, which it must lead.
    """

    disk_bytes: int = int64()
    used_bytes: int = int64()
    deleted_bytes: int = int64()
    replica_bytes: int = int64()
    traffic: int = int64()
    own_topic: str = string()
    replicas: bytes = octets()
    moving: list[ReplicaSize] = array(ReplicaSize)
    disks: int = int32(default=1)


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
    # The next two fields are Moldau extensions, which Apache Kafka ignores.
    log_ends: list[ReplicaLogEnd] = array(ReplicaLogEnd, tag=EXTENSION_TAGS_FROM)
    # Usually empty. Every few seconds, a heartbeat carries one report.
    loads: list[BrokerLoadReport] = array(BrokerLoadReport, tag=EXTENSION_TAGS_FROM + 1)


@message("response", 63, "0-2", flexible="0+")
class BrokerHeartbeatResponse:
    """Whether the broker is caught up, is fenced, and should shut down."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    is_caught_up: bool = boolean()
    is_fenced: bool = boolean(default=True)
    should_shut_down: bool = boolean()

"""Configuration of replication between brokers."""

from __future__ import annotations

from dataclasses import dataclass

from moldau.core.base.options import MIB, int32_option, option
from moldau.core.log.conditional_append.index_memory import MEMORY_BYTES

RACK_AWARE = "org.apache.kafka.common.replica.RackAwareReplicaSelector"


@dataclass(frozen=True, slots=True, kw_only=True)
class ReplicationConfig:
    """How followers fetch, and when they are in sync."""

    lag_time_max_ms: int = option(
        "replica.lag.time.max.ms",
        30_000,
        at_least=1,
        doc="A follower that has not caught up with its leader for this time is removed from the in-sync replicas.",
    )
    silence_max_ms: int = option(
        "moldau.replica.silence.max.ms",
        2000,
        at_least=500,
        doc="A follower that delays acknowledgements and has not fetched for this long is removed from the "
        "in-sync replicas, provided that min.insync.replicas replicas remain.",
    )
    fetch_max_bytes: int = int32_option(
        "replica.fetch.max.bytes",
        MIB,
        at_least=0,
        doc="How many bytes of one partition a follower fetches at once. A larger batch is fetched whole.",
    )
    fetch_response_max_bytes: int = int32_option(
        "replica.fetch.response.max.bytes",
        10 * MIB,
        at_least=0,
        doc="How many bytes a follower fetches at once from one leader.",
    )
    fetch_wait_max_ms: int = int32_option(
        "replica.fetch.wait.max.ms",
        500,
        at_least=0,
        doc="How long a leader may wait for new records before it responds to a follower.",
    )
    fetch_min_bytes: int = int32_option(
        "replica.fetch.min.bytes",
        1,
        at_least=0,
        doc="A leader responds to a follower as soon as it has this many bytes.",
    )
    fetch_backoff_ms: int = int32_option(
        "replica.fetch.backoff.ms",
        1000,
        at_least=0,
        doc="The longest time that a follower waits after an error before it fetches a partition again.",
    )
    replica_selector: str = option(
        "replica.selector.class",
        "",
        choices=("", RACK_AWARE),
        doc=f"With {RACK_AWARE} consumers read from a replica in their own rack (client.rack).",
    )
    append_index_memory_bytes: int = option(
        "moldau.append.index.memory.bytes",
        MEMORY_BYTES,
        at_least=4 * MIB,
        doc="The memory for the stream indexes of all replicas with moldau.append.condition=key-version. Half of it "
        "holds entries that are not on disk yet, and half caches what lookups read.",
    )
    socket_timeout_ms: int = int32_option(
        "replica.socket.timeout.ms",
        30_000,
        at_least=1,
        doc="How long a follower waits for a response from its leader.",
    )

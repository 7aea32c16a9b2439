"""The options of groups and of `__consumer_offsets`. Names and defaults are Kafka's."""

from __future__ import annotations

from dataclasses import dataclass

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import CLUSTER_WIDE, INT_MAX, MIB, int32_option, option, table
from moldau.core.coordinators.group.assignors.builtin import ASSIGNORS

OFFSETS_TOPIC = "__consumer_offsets"
MS_PER_MINUTE = 60_000

# How long a new member may wait for its first join response. The member cannot send heartbeats yet, so its session
# timeout does not apply. Without this limit, clients that gave up during a long rebalance would pile up. As in Kafka,
# the limit is not configurable.
NEW_MEMBER_JOIN_TIMEOUT_MS = 5 * MS_PER_MINUTE


_MIGRATION_POLICIES = ("disabled", "downgrade", "upgrade", "bidirectional")


def _migration_policy(text: str) -> str | None:
    """Return an error message if `text` is not a valid migration policy."""
    if text.lower() in _MIGRATION_POLICIES:
        return None
    return f"String must be one of (case insensitive): {', '.join(_MIGRATION_POLICIES).upper()}"


def _bound(key: str, default: int, *, at_least: int) -> int:
    """Declare `group.consumer.min.NAME.ms` or `group.consumer.max.NAME.ms`, a bound for a per-group setting."""
    end, *words = key.removeprefix("group.consumer.").removesuffix(".ms").split(".")
    doc = f"The {'shortest' if end == 'min' else 'longest'} {' '.join(words)} that can be set for a KIP-848 group."
    bound: int = int32_option(key, default, at_least=at_least, doc=doc)
    return bound


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupConfig:
    initial_rebalance_delay_ms: int = int32_option(
        "group.initial.rebalance.delay.ms",
        3000,
        at_least=0,
        doc="How long the first rebalance of an empty group waits for more members.",
    )
    session_timeout_min_ms: int = int32_option(
        "group.min.session.timeout.ms",
        6000,
        at_least=0,
        doc="The shortest session timeout that members may request.",
    )
    session_timeout_max_ms: int = int32_option(
        "group.max.session.timeout.ms",
        1_800_000,
        at_least=0,
        doc="The longest session timeout that members may request.",
    )
    max_size: int = int32_option(
        "group.max.size", INT_MAX, at_least=1, doc="The maximum number of members in a classic group."
    )
    consumer_session_timeout_ms: int = int32_option(
        "group.consumer.session.timeout.ms",
        45_000,
        at_least=1,
        doc="Session timeout of KIP-848 groups. consumer.session.timeout.ms sets it for one group.",
    )
    consumer_session_timeout_min_ms: int = _bound("group.consumer.min.session.timeout.ms", 45_000, at_least=1)
    consumer_session_timeout_max_ms: int = _bound("group.consumer.max.session.timeout.ms", 60_000, at_least=1)
    consumer_heartbeat_interval_ms: int = int32_option(
        "group.consumer.heartbeat.interval.ms",
        5000,
        at_least=1,
        doc="Heartbeat interval of members of KIP-848 groups. consumer.heartbeat.interval.ms sets it for one group.",
    )
    consumer_heartbeat_interval_min_ms: int = _bound("group.consumer.min.heartbeat.interval.ms", 5000, at_least=1)
    consumer_heartbeat_interval_max_ms: int = _bound("group.consumer.max.heartbeat.interval.ms", 15_000, at_least=1)
    consumer_assignment_interval_ms: int = int32_option(
        "group.consumer.assignment.interval.ms",
        1000,
        at_least=0,
        doc="The minimum time between two assignments of a KIP-848 group. Joins within this time are batched.",
        update=CLUSTER_WIDE,
    )
    consumer_assignment_interval_min_ms: int = _bound("group.consumer.min.assignment.interval.ms", 0, at_least=0)
    consumer_assignment_interval_max_ms: int = _bound("group.consumer.max.assignment.interval.ms", 15_000, at_least=0)
    consumer_max_size: int = int32_option(
        "group.consumer.max.size",
        INT_MAX,
        at_least=1,
        doc="The maximum number of members in a KIP-848 group.",
    )
    consumer_assignors: tuple[str, ...] = option(
        "group.consumer.assignors",
        tuple(ASSIGNORS),
        choices=tuple(ASSIGNORS),
        doc="The assignors that members of KIP-848 groups may request. The first one is the default.",
    )
    consumer_migration_policy: str = option(
        "group.consumer.migration.policy",
        "bidirectional",
        check=_migration_policy,
        doc="When a group with members may change its protocol. upgrade: a classic group when a KIP-848 member joins. "
        "downgrade: a KIP-848 group when only classic members are left. bidirectional: both. disabled: never.",
    )
    offsets_retention_minutes: int = int32_option(
        "offsets.retention.minutes",
        7 * 24 * 60,
        at_least=1,
        doc="How long offsets are kept after the group lost its last member. The time counts from the last commit "
        "instead if the group uses group.protocol=consumer, if no member ever joined, or if the group no longer "
        "subscribes to the topic.",
    )
    offsets_retention_check_interval_ms: int = option(
        "offsets.retention.check.interval.ms", 600_000, at_least=1, doc="How often to look for expired offsets."
    )
    offset_metadata_max_bytes: int = int32_option(
        "offset.metadata.max.bytes",
        4096,
        at_least=0,
        doc="The maximum length of the metadata that is committed with an offset.",
    )
    offset_commit_timeout_ms: int = int32_option(
        "offsets.commit.timeout.ms",
        5000,
        at_least=1,
        doc="How long an offset commit may wait for the log before the client has to retry.",
    )
    offsets_topic_partitions: int = int32_option(
        "offsets.topic.num.partitions",
        50,
        at_least=1,
        doc="Number of partitions of __consumer_offsets when it is created. Do not change it afterwards.",
    )
    offsets_topic_replication_factor: int = option(
        "offsets.topic.replication.factor",
        3,
        at_least=1,
        at_most=32767,
        doc="Replicas of __consumer_offsets when it is created, at most the number of registered brokers.",
    )
    offsets_topic_segment_bytes: int = int32_option(
        "offsets.topic.segment.bytes",
        100 * MIB,
        at_least=1,
        doc="Segment size of __consumer_offsets when it is created.",
    )
    offsets_topic_compression_codec: int = option(
        "offsets.topic.compression.codec",
        0,
        at_least=0,
        at_most=4,
        doc="Compression of __consumer_offsets. Moldau writes this topic uncompressed.",
        acted_on=False,
    )
    offsets_load_buffer_size: int = int32_option(
        "offsets.load.buffer.size",
        5 * MIB,
        at_least=1,
        doc="Read buffer for loading __consumer_offsets. Moldau reads it batch by batch.",
        acted_on=False,
    )

    def limits(self) -> dict[str, int]:
        """Return the broker's minimum and maximum values for per-group settings, by key."""
        return {
            row.key: getattr(self, row.field)
            for row in table(type(self)).values()
            if row.key.startswith(("group.consumer.min.", "group.consumer.max.")) and row.type is int
        }

    def check(self) -> None:
        """Raise ConfigError for settings that contradict each other."""
        if not self.consumer_assignors:
            raise ConfigError("group.consumer.assignors must name an assignor")
        for name in ("session.timeout", "heartbeat.interval", "assignment.interval"):
            field = name.replace(".", "_")
            value, lowest, highest = (getattr(self, f"consumer_{field}_{end}") for end in ("ms", "min_ms", "max_ms"))
            key, min_key, max_key = (f"group.consumer.{end}{name}.ms" for end in ("", "min.", "max."))
            if highest < lowest:
                raise ConfigError(f"{max_key} must be greater than or equal to {min_key}")
            if value < lowest:
                raise ConfigError(f"{key} must be greater than or equal to {min_key}")
            if value > highest:
                raise ConfigError(f"{key} must be less than or equal to {max_key}")
        if self.consumer_heartbeat_interval_ms >= self.consumer_session_timeout_ms:
            raise ConfigError(
                "group.consumer.heartbeat.interval.ms must be less than group.consumer.session.timeout.ms"
            )

    @property
    def offsets_retention_ms(self) -> int:
        return self.offsets_retention_minutes * MS_PER_MINUTE

    def offsets_topic_configs(self) -> dict[str, str]:
        """Return the topic configs with which `__consumer_offsets` is created."""
        return {
            "cleanup.policy": "compact",
            "compression.type": "producer",
            "segment.bytes": str(self.offsets_topic_segment_bytes),
        }

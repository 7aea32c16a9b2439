"""The broker's options for share groups and `__share_group_state`, and the settings that apply to one group."""

from __future__ import annotations

from dataclasses import dataclass

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import CLUSTER_WIDE, INT_MAX, MIB, int32_option, option, parse, table
from moldau.core.metadata.configs.resource_configs import GroupSettings
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType

_RESET = "share.auto.offset.reset"
# The settings that a group can override within bounds. For each NAME, the group sets `share.NAME`. The broker has the
# default `group.share.NAME`, and the bounds `group.share.min.NAME` and `group.share.max.NAME`.
_BOUNDED = (
    "session.timeout.ms",
    "heartbeat.interval.ms",
    "assignment.interval.ms",
    "record.lock.duration.ms",
    "delivery.count.limit",
    "partition.max.record.locks",
)


def _bound(key: str, default: int, *, at_least: int, at_most: int = INT_MAX) -> int:
    """Declare `group.share.min.NAME` or `group.share.max.NAME`, which limits a group's `share.NAME`."""
    end, name = key.removeprefix("group.share.").split(".", 1)
    doc = f"The {'lowest' if end == 'min' else 'highest'} share.{name} of a group."
    bound: int = int32_option(key, default, at_least=at_least, at_most=at_most, doc=doc)
    return bound


@dataclass(frozen=True, slots=True, kw_only=True)
class ShareConfig:
    session_timeout_ms: int = int32_option(
        "group.share.session.timeout.ms", 45_000, at_least=1, doc="Session timeout of share groups."
    )
    min_session_timeout_ms: int = _bound("group.share.min.session.timeout.ms", 45_000, at_least=1)
    max_session_timeout_ms: int = _bound("group.share.max.session.timeout.ms", 60_000, at_least=1)
    heartbeat_interval_ms: int = int32_option(
        "group.share.heartbeat.interval.ms", 5000, at_least=1, doc="Heartbeat interval of members of share groups."
    )
    min_heartbeat_interval_ms: int = _bound("group.share.min.heartbeat.interval.ms", 5000, at_least=1)
    max_heartbeat_interval_ms: int = _bound("group.share.max.heartbeat.interval.ms", 15_000, at_least=1)
    assignment_interval_ms: int = int32_option(
        "group.share.assignment.interval.ms",
        1000,
        at_least=0,
        update=CLUSTER_WIDE,
        doc="The minimum time between two assignments of a share group.",
    )
    min_assignment_interval_ms: int = _bound("group.share.min.assignment.interval.ms", 0, at_least=0)
    max_assignment_interval_ms: int = _bound("group.share.max.assignment.interval.ms", 15_000, at_least=0)
    record_lock_duration_ms: int = int32_option(
        "group.share.record.lock.duration.ms",
        30_000,
        at_least=1000,
        at_most=3_600_000,
        doc="How long a member may hold a record before it is delivered again.",
    )
    min_record_lock_duration_ms: int = _bound(
        "group.share.min.record.lock.duration.ms", 15_000, at_least=1000, at_most=30_000
    )
    max_record_lock_duration_ms: int = _bound(
        "group.share.max.record.lock.duration.ms", 60_000, at_least=30_000, at_most=3_600_000
    )
    delivery_count_limit: int = int32_option(
        "group.share.delivery.count.limit",
        5,
        at_least=2,
        at_most=10,
        doc="The maximum number of times that a share group delivers a record.",
    )
    min_delivery_count_limit: int = _bound("group.share.min.delivery.count.limit", 2, at_least=2, at_most=5)
    max_delivery_count_limit: int = _bound("group.share.max.delivery.count.limit", 10, at_least=5, at_most=25)
    partition_max_record_locks: int = int32_option(
        "group.share.partition.max.record.locks",
        2000,
        at_least=100,
        at_most=10_000,
        doc="How many records a share group may read beyond a partition's oldest unfinished record.",
    )
    min_partition_max_record_locks: int = _bound(
        "group.share.min.partition.max.record.locks", 100, at_least=100, at_most=2000
    )
    max_partition_max_record_locks: int = _bound(
        "group.share.max.partition.max.record.locks", 10_000, at_least=2000, at_most=10_000
    )
    max_size: int = int32_option(
        "group.share.max.size", 200, at_least=1, at_most=1000, doc="The maximum number of members in a share group."
    )
    sessions_max: int = int32_option(
        "group.share.max.share.sessions",
        2000,
        at_least=1,
        doc="The maximum number of share consumers that fetch from one broker.",
    )
    read_bytes_max: int = int32_option(
        "moldau.share.partition.fetch.max.bytes",
        4 * MIB,
        at_least=1,
        doc="The most bytes that one ShareFetch reads per partition. A larger batch is read alone.",
    )
    state_timeout_ms: int = int32_option(
        "moldau.share.state.timeout.ms",
        20_000,
        at_least=1,
        doc="How long an acknowledgement waits for an unavailable share coordinator before it fails.",
    )
    topic_partitions: int = int32_option(
        "share.coordinator.state.topic.num.partitions",
        50,
        at_least=1,
        doc="Number of partitions of __share_group_state when it is created. Do not change it afterwards.",
    )
    topic_replication_factor: int = option(
        "share.coordinator.state.topic.replication.factor",
        3,
        at_least=1,
        at_most=32767,
        doc="Replicas of __share_group_state when it is created, at most the number of registered brokers.",
    )
    topic_min_isr: int = option(
        "share.coordinator.state.topic.min.isr",
        2,
        at_least=1,
        at_most=32767,
        doc="min.insync.replicas of __share_group_state when it is created.",
    )
    topic_segment_bytes: int = int32_option(
        "share.coordinator.state.topic.segment.bytes",
        100 * MIB,
        at_least=1,
        doc="Segment size of __share_group_state when it is created.",
    )
    prune_interval_ms: int = int32_option(
        "share.coordinator.state.topic.prune.interval.ms",
        300_000,
        at_least=1,
        doc="How often outdated records of __share_group_state are deleted.",
    )
    prune_records: int = int32_option(
        "moldau.share.state.prune.records",
        50_000,
        at_least=1,
        doc="A partition of __share_group_state is also pruned after this many records, so that it loads quickly.",
    )
    updates_per_snapshot: int = int32_option(
        "share.coordinator.snapshot.update.records.per.snapshot",
        500,
        at_least=0,
        at_most=500,
        doc="How many updates of a share-partition are written between two snapshots.",
    )
    write_timeout_ms: int = int32_option(
        "share.coordinator.write.timeout.ms",
        5000,
        at_least=1,
        doc="How long one write to __share_group_state may wait for the log.",
    )

    def limits(self) -> dict[str, int]:
        """Return the broker's minimum and maximum values for per-group settings, by key."""
        names = [f"{end}.{name}" for name in _BOUNDED for end in ("min", "max")]
        return {f"group.share.{name}": self._value(name) for name in names}

    def check(self) -> None:
        """Raise ConfigError for settings that contradict each other."""
        ordered = [pair for name in _BOUNDED for pair in ((f"min.{name}", name), (name, f"max.{name}"))]
        for lower, higher in (*ordered, ("max.size", "max.share.sessions")):
            if self._value(higher) < self._value(lower):
                raise ConfigError(f"group.share.{higher} must be greater than or equal to group.share.{lower}")
        if self.heartbeat_interval_ms >= self.session_timeout_ms:
            raise ConfigError("group.share.heartbeat.interval.ms must be less than group.share.session.timeout.ms")

    def of_group(self, image: MetadataImage, group_id: str) -> GroupSettings:
        """Return a group's effective settings, clamped to the broker's bounds and filled with defaults."""
        stored = image.config(ResourceType.GROUP, group_id)
        settings = {key: text for key, text in stored.items() if _is_valid(key, text)}
        if _RESET in stored.keys() - settings.keys():
            # The stored value is invalid. Fall back to "earliest", because the default, "latest", would skip records.
            settings[_RESET] = "earliest"
        for name in _BOUNDED:
            value = int(settings.get(f"share.{name}", self._value(name)))
            settings[f"share.{name}"] = str(min(max(value, self._value(f"min.{name}")), self._value(f"max.{name}")))
        return parse(GroupSettings, settings)

    def topic_configs(self) -> dict[str, str]:
        """Return the topic configs with which `__share_group_state` is created.

        Retention is disabled, because only the coordinator may delete records.
        """
        return {
            "cleanup.policy": "delete",
            "compression.type": "producer",
            "min.insync.replicas": str(self.topic_min_isr),
            "retention.bytes": "-1",
            "retention.ms": "-1",
            "segment.bytes": str(self.topic_segment_bytes),
        }

    def _value(self, name: str) -> int:
        """Return the value of the broker setting `group.share.<name>`."""
        value: int = getattr(self, table(ShareConfig)[f"group.share.{name}"].field)
        return value


def _is_valid(key: str, text: str) -> bool:
    """Return whether this release accepts a stored group setting.

    The setting may have been stored by another release or by Apache Kafka.
    """
    try:
        parse(GroupSettings, {key: text})
    except ConfigError:
        return False
    return True

"""Declares and validates the configs of groups and client metrics subscriptions, as in Kafka 4.3.

The `streams.` group configs and the subscriptions have no effect. They are only stored, validated and described.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass

from moldau.core.base.durations import reset_duration_ms
from moldau.core.base.errors import ConfigError, ErrorCode, Refusal
from moldau.core.base.options import Option, int32_option, option, parse, table

# The prefixes of the group configs that only Moldau has.
MOLDAU_GROUP_PREFIXES = ("moldau.share.retry.", "moldau.share.acquire.")

_HOUR_MS = 3_600_000
_MATCHED = frozenset(
    (
        "client_instance_id",
        "client_id",
        "client_software_name",
        "client_software_version",
        "client_source_address",
        "client_source_port",
    )
)


def _offset_reset(text: str) -> str | None:
    """Return an error message if `text` is not a valid value of `share.auto.offset.reset`."""
    if text in ("earliest", "latest") or reset_duration_ms(text) is not None:
        return None
    return (
        f"Invalid value `{text}` for configuration share.auto.offset.reset. The value must be either 'earliest', "
        "'latest' or of the format 'by_duration:<PnDTnHnMn.nS>'."
    )


def _number(key: str, default: int, doc: str, at_least: int = 1) -> int:
    """Declare an integer group config. The `streams.` configs are marked as having no effect."""
    served = not key.startswith("streams.")
    number: int = int32_option(key, default, at_least=at_least, acted_on=served, doc=doc)
    return number


@dataclass(frozen=True, slots=True, kw_only=True)
class GroupSettings:
    consumer_session_timeout_ms: int = _number(
        "consumer.session.timeout.ms", 45_000, "The session timeout of members of a consumer group."
    )
    consumer_heartbeat_interval_ms: int = _number(
        "consumer.heartbeat.interval.ms", 5000, "How often members of a consumer group send heartbeats."
    )
    consumer_assignment_interval_ms: int = _number(
        "consumer.assignment.interval.ms",
        default=1000,
        doc="The minimum time between two assignments of a consumer group.",
        at_least=0,
    )
    share_session_timeout_ms: int = _number(
        "share.session.timeout.ms", 45_000, "The session timeout of members of a share group."
    )
    share_heartbeat_interval_ms: int = _number(
        "share.heartbeat.interval.ms", 5000, "How often members of a share group send heartbeats."
    )
    share_assignment_interval_ms: int = _number(
        "share.assignment.interval.ms",
        default=1000,
        doc="The minimum time between two assignments of a share group.",
        at_least=0,
    )
    share_record_lock_duration_ms: int = _number(
        "share.record.lock.duration.ms",
        default=30_000,
        doc="How long a record is locked by the member that received it.",
        at_least=1000,
    )
    share_delivery_count_limit: int = _number(
        "share.delivery.count.limit", default=5, doc="The maximum number of deliveries of a record.", at_least=2
    )
    share_partition_max_record_locks: int = _number(
        "share.partition.max.record.locks",
        default=2000,
        doc="The maximum number of locked records in a partition.",
        at_least=100,
    )
    share_auto_offset_reset: str = option(
        "share.auto.offset.reset",
        "latest",
        check=_offset_reset,
        doc="Where a new share group begins to read.",
    )
    share_isolation_level: str = option(
        "share.isolation.level",
        "read_uncommitted",
        choices=("read_committed", "read_uncommitted"),
        doc="Whether share groups read records of open transactions.",
    )
    share_renew_acknowledge_enable: bool = option(
        "share.renew.acknowledge.enable",
        True,
        doc="Whether members of share groups may extend the lock of a record.",
    )
    share_retry_backoff_ms: int = _number(
        "moldau.share.retry.backoff.ms",
        default=0,
        doc="How long a released record waits for its second delivery. The time doubles with each further delivery.",
        at_least=0,
    )
    share_retry_backoff_max_ms: int = _number(
        "moldau.share.retry.backoff.max.ms", 300_000, "The longest time that a released record waits."
    )
    share_acquire_mode: str = option(
        "moldau.share.acquire.mode",
        "batch_optimized",
        choices=("batch_optimized", "record_limit"),
        doc="With record_limit, no member gets more than its max.poll.records, even from a larger batch. "
        "This is the Java client's share.acquire.mode for all clients. It does not apply to compacted topics.",
    )
    dead_letter_topic: str = option(
        "errors.deadletterqueue.topic.name",
        "",
        doc="The topic that gets the records which a share group rejects or has delivered too often.",
    )
    dead_letter_copy: bool = option(
        "errors.deadletterqueue.copy.record.enable",
        False,
        doc="Whether a dead letter has the record's key, value and headers, and not only its offset.",
    )
    streams_session_timeout_ms: int = _number(
        "streams.session.timeout.ms", 45_000, "The session timeout of members of a streams group."
    )
    streams_heartbeat_interval_ms: int = _number(
        "streams.heartbeat.interval.ms", 5000, "How often members of a streams group send heartbeats."
    )
    streams_assignment_interval_ms: int = _number(
        "streams.assignment.interval.ms",
        default=1000,
        doc="The minimum time between two assignments of a streams group.",
        at_least=0,
    )
    streams_initial_rebalance_delay_ms: int = _number(
        "streams.initial.rebalance.delay.ms",
        default=3000,
        doc="How long a new streams group waits for more members.",
        at_least=0,
    )
    streams_num_standby_replicas: int = _number(
        "streams.num.standby.replicas", default=0, doc="Standby tasks for each task of a streams group.", at_least=0
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class ClientMetricsSettings:
    """The configs of a client metrics subscription (KIP-714)."""

    interval_ms: int = int32_option("interval.ms", 300_000, acted_on=False, doc="How often clients send their metrics.")
    match: tuple[str, ...] = option(
        "match", (), acted_on=False, doc="The clients that the subscription applies to, as NAME=PATTERN; empty: all."
    )
    metrics: tuple[str, ...] = option("metrics", (), acted_on=False, doc="Prefixes of the metrics that clients send.")


# The defaults of `group.KIND.min.NAME` and `group.KIND.max.NAME`, which limit the group config `KIND.NAME`.
_COMMON_BOUNDS = {
    "heartbeat.interval.ms": (5000, 15_000),
    "session.timeout.ms": (45_000, 60_000),
    "assignment.interval.ms": (0, 15_000),
}
_BOUNDS = {
    **{f"{kind}.{name}": ends for kind in ("consumer", "share", "streams") for name, ends in _COMMON_BOUNDS.items()},
    "share.record.lock.duration.ms": (15_000, 60_000),
    "share.delivery.count.limit": (2, 10),
    "share.partition.max.record.locks": (100, 10_000),
    "streams.num.standby.replicas": (0, 2),  # the broker's key is group.streams.max.standby.replicas
}

NO_LIMITS: Mapping[str, int] = {}


def group_options() -> Mapping[str, Option]:
    return table(GroupSettings)


def client_metrics_options() -> Mapping[str, Option]:
    return table(ClientMetricsSettings)


def group_problem(name: str, settings: Mapping[str, str], limits: Mapping[str, int] = NO_LIMITS) -> Refusal | None:
    """Validate a group's configs, and return Kafka's error or None.

    `limits` overrides Kafka's defaults of the bounds, such as `group.consumer.min.session.timeout.ms`.
    """
    if not name:
        return Refusal(ErrorCode.INVALID_REQUEST, "Default group resources are not allowed.")
    rows = group_options()
    for key in settings:
        if key not in rows:
            return Refusal(ErrorCode.INVALID_CONFIG, f"Unknown group config name: {key}")
    try:
        config = parse(GroupSettings, settings)
    except ConfigError as error:
        return Refusal(ErrorCode.INVALID_CONFIG, str(error))
    for key, (lowest, highest) in _BOUNDS.items():
        if key not in settings:  # the broker's default applies
            continue
        kind, setting = key.replace(".num.", ".").split(".", 1)
        min_key = f"group.{kind}.min.{setting}"
        max_key = f"group.{kind}.max.{setting}"
        value = getattr(config, rows[key].field)
        if value < limits.get(min_key, lowest):
            return Refusal(ErrorCode.INVALID_CONFIG, f"{key} must be greater than or equal to {min_key}")
        if value > limits.get(max_key, highest):
            return Refusal(ErrorCode.INVALID_CONFIG, f"{key} must be less than or equal to {max_key}")
    return None


def client_metrics_problem(name: str, settings: Mapping[str, str]) -> Refusal | None:
    """Validate a client metrics subscription's configs, and return Kafka's error or None."""
    if not name:
        return Refusal(ErrorCode.INVALID_REQUEST, "Subscription name can't be empty")
    for key in settings:
        if key not in client_metrics_options():
            return Refusal(ErrorCode.INVALID_REQUEST, f"Unknown client metrics configuration: {key}")
    try:
        config = parse(ClientMetricsSettings, settings)
    except ConfigError as error:
        return Refusal(ErrorCode.INVALID_CONFIG, str(error))
    if not 100 <= config.interval_ms <= _HOUR_MS:
        text = f"Invalid value {config.interval_ms} for interval.ms, interval must be between 100 and 3600000 (1 hour)"
        return Refusal(ErrorCode.INVALID_REQUEST, text)
    for pattern in config.match:
        if not _is_match(pattern):
            return Refusal(ErrorCode.INVALID_CONFIG, f"Illegal client matching pattern: {pattern}")
    return None


def _is_match(pattern: str) -> bool:
    """Return whether `pattern` is a valid client selector of the form NAME=REGEX."""
    name, equals, expression = pattern.partition("=")
    if not equals or "=" in expression or name.strip() not in _MATCHED:
        return False
    try:
        re.compile(expression.strip())
    except re.error:
        return False
    return True

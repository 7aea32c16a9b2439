"""Groups' options: Kafka's names, Kafka's defaults."""

from __future__ import annotations

from contextlib import nullcontext
from typing import Any

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import parse, table
from moldau.core.coordinators.group.config import GroupConfig


def test_names_and_defaults_are_kafkas() -> None:
    assert {key: row.default for key, row in table(GroupConfig).items()} == {
        "group.initial.rebalance.delay.ms": 3000,
        "group.min.session.timeout.ms": 6000,
        "group.max.session.timeout.ms": 1_800_000,
        "group.max.size": 2_147_483_647,
        "group.consumer.session.timeout.ms": 45_000,
        "group.consumer.min.session.timeout.ms": 45_000,
        "group.consumer.max.session.timeout.ms": 60_000,
        "group.consumer.heartbeat.interval.ms": 5000,
        "group.consumer.min.heartbeat.interval.ms": 5000,
        "group.consumer.max.heartbeat.interval.ms": 15_000,
        "group.consumer.assignment.interval.ms": 1000,
        "group.consumer.min.assignment.interval.ms": 0,
        "group.consumer.max.assignment.interval.ms": 15_000,
        "group.consumer.max.size": 2_147_483_647,
        "group.consumer.assignors": ("uniform", "range"),
        "group.consumer.migration.policy": "bidirectional",
        "offsets.retention.minutes": 10_080,
        "offsets.retention.check.interval.ms": 600_000,
        "offset.metadata.max.bytes": 4096,
        "offsets.commit.timeout.ms": 5000,
        "offsets.topic.num.partitions": 50,
        "offsets.topic.replication.factor": 3,
        "offsets.topic.segment.bytes": 104_857_600,
        "offsets.topic.compression.codec": 0,
        "offsets.load.buffer.size": 5_242_880,
    }


def test_impossible_values_are_refused() -> None:
    with pytest.raises(ConfigError, match=r"group\.max\.size"):
        parse(GroupConfig, {"group.max.size": "0"})


def test_the_offsets_topic_gets_its_configs_from_the_settings() -> None:
    config = parse(GroupConfig, {"offsets.topic.segment.bytes": "1000", "offsets.retention.minutes": "2"})
    assert config.offsets_retention_ms == 120_000
    assert config.offsets_topic_configs() == {
        "cleanup.policy": "compact",
        "compression.type": "producer",
        "segment.bytes": "1000",
    }


@pytest.mark.parametrize(
    ("settings", "says"),
    [
        ({}, None),
        ({"consumer_assignors": ()}, "must name an assignor"),
        ({"consumer_session_timeout_ms": 44_999}, "greater than or equal to group.consumer.min.session.timeout.ms"),
        ({"consumer_heartbeat_interval_ms": 15_001}, "less than or equal to group.consumer.max.heartbeat.interval.ms"),
        ({"consumer_assignment_interval_min_ms": 20_000}, "group.consumer.max.assignment.interval.ms must be greater"),
        (
            {"consumer_heartbeat_interval_ms": 45_000, "consumer_heartbeat_interval_max_ms": 45_000},
            "less than group.consumer.session.timeout.ms",
        ),
    ],
)
def test_conflicting_settings_are_rejected(settings: dict[str, Any], says: str | None) -> None:
    with nullcontext() if says is None else pytest.raises(ConfigError, match=says):
        GroupConfig(**settings).check()

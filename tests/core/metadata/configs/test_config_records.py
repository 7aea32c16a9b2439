"""Topic settings: what is allowed, and the replay of ConfigRecords."""

from __future__ import annotations

import pytest

from moldau.core.metadata.configs import config_records
from moldau.core.protocol.stored.metadata import ConfigRecord
from tests.support.metadata.images import EMPTY, replayed


@pytest.mark.parametrize(
    "settings",
    [
        {},
        {"cleanup.policy": "compact,delete"},
        {"retention.ms": "-1", "retention.bytes": "-2"},
        {"moldau.durability": "page-cache"},
        {"segment.bytes": "1048576", "flush.messages": "1", "max.message.bytes": "0"},
    ],
)
def test_valid_topic_configs_are_accepted(settings: dict[str, str]) -> None:
    assert config_records.topic_config_problem(settings) is None


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ({"foo": "1"}, "Unknown topic config name: foo"),
        ({"retention.ms": "-2"}, "Invalid value -2 for configuration retention.ms: Value must be at least -1"),
        (
            {"cleanup.policy": "weird"},
            "Invalid value weird for configuration cleanup.policy: String must be one of: compact, delete",
        ),
        (
            {"compression.type": "xx"},
            "Invalid value xx for configuration compression.type: String must be one of: "
            "uncompressed, zstd, lz4, snappy, gzip, producer",
        ),
        (
            {"preallocate": "maybe"},
            "Invalid value maybe for configuration preallocate: Expected value to be either true or false",
        ),
        (
            {"moldau.append.condition": "key-version", "cleanup.policy": "compact,delete"},
            "moldau.append.condition=key-version needs all records of a key: cleanup.policy cannot include compact",
        ),
        (
            {"min.compaction.lag.ms": "100", "max.compaction.lag.ms": "5"},
            "conflict topic config setting min.compaction.lag.ms (100) > max.compaction.lag.ms (5)",
        ),
    ],
)
def test_invalid_configs_are_rejected_in_the_wording_of_kafka(settings: dict[str, str], problem: str) -> None:
    assert config_records.topic_config_problem(settings) == problem


def test_configs_without_an_effect_are_named_unless_at_their_default() -> None:
    options = config_records.topic_options()
    other = {"BOOLEAN": "true", "LIST": "0:1", "LONG": "1"}
    idle = [key for key in options if not options[key].acted_on]
    assert "preallocate" in idle
    assert "unclean.leader.election.enable" not in idle  # the controller elects by it
    assert config_records.ineffective_configs({key: other[options[key].kind] for key in idle}) == idle
    assert config_records.ineffective_configs({key: options[key].text(options[key].default) for key in options}) == []
    assert config_records.ineffective_configs({"segment.bytes": "1048576", "unknown": "1"}) == []


def test_settings_are_set_replaced_and_removed() -> None:
    set_two = [
        ConfigRecord(resource_type=2, resource_name="t", name="retention.ms", value="1"),
        ConfigRecord(resource_type=2, resource_name="t", name="segment.ms", value="2"),
        ConfigRecord(resource_type=4, resource_name="", name="min.insync.replicas", value="1"),
        ConfigRecord(resource_type=2, resource_name="t", name="retention.ms", value="3"),
    ]
    image = replayed(EMPTY, set_two)
    assert image.configs == {(2, "t"): {"retention.ms": "3", "segment.ms": "2"}, (4, ""): {"min.insync.replicas": "1"}}
    assert replayed(EMPTY, list(config_records.dump(image))).configs == image.configs
    removals = [
        ConfigRecord(resource_type=2, resource_name="t", name=name, value=None)
        for name in ("retention.ms", "segment.ms", "never.set")
    ]
    assert (2, "t") not in replayed(image, removals).configs

"""All option tables as one."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.config.node_config import config_warnings, misplaced_setting_hint, options, parse_node_config
from moldau.core.config.oauth_config import CALLBACK_HANDLER_KEY, UNSIGNED_HANDLER
from tests.support.brokers.kafka_properties import BROKER, CONTROLLER, SERVER


def test_topic_defaults_come_under_their_brokers_names() -> None:
    configs = parse_node_config({"log.dirs": "/data", "log.retention.hours": "5", "message.max.bytes": "1000"})
    assert (configs.topics.retention_ms, configs.topics.max_message_bytes) == (5 * 3_600_000, 1000)
    assert configs.given["log.retention.hours"] == "5"


def test_the_finer_unit_wins() -> None:
    configs = parse_node_config({"log.dirs": "/data", "log.retention.hours": "5", "log.retention.ms": "7"})
    assert configs.topics.retention_ms == 7


def test_no_limit_stays_no_limit_in_every_unit() -> None:
    assert parse_node_config({"log.dirs": "/data", "log.retention.minutes": "-1"}).topics.retention_ms == -1


@pytest.mark.parametrize(
    ("settings", "says"),
    [
        ({}, "--data-dir"),
        ({"log.dirs": "/a", "no.such.key": "1"}, "Unknown config name: no.such.key"),
        ({"log.dirs": "/a", "log.segment.bytes": "x"}, "log.segment.bytes"),
        ({"log.dirs": "/a", "listeners": "nonsense"}, "listeners"),
    ],
)
def test_invalid_settings_stop_the_start(settings: dict[str, str], says: str) -> None:
    with pytest.raises(ConfigError, match=says):
        parse_node_config(settings)


def test_every_key_stands_under_its_own_name() -> None:
    for key, row in options().items():
        assert row.key == key


@pytest.mark.parametrize("file", [SERVER, BROKER, CONTROLLER])
def test_the_files_of_apache_kafka_mean_what_they_say(file: dict[str, str]) -> None:
    assert config_warnings(parse_node_config({key: text for key, text in file.items() if key in options()})) == []


def test_tokens_without_a_signature_are_remarked_on() -> None:
    asked = {
        "listeners": "SASL_PLAINTEXT://:1",
        "sasl.enabled.mechanisms": "OAUTHBEARER",
        CALLBACK_HANDLER_KEY: UNSIGNED_HANDLER,
    }
    assert "for development only" in "".join(config_warnings(parse_node_config({"log.dirs": "/x", **asked})))


@pytest.mark.parametrize(
    ("key", "home"),
    [
        ("max.message.bytes", "a topic setting (its broker default is message.max.bytes)"),
        ("moldau.append.condition", "a topic setting"),
        ("consumer.session.timeout.ms", "a group setting"),
        ("interval.ms", "a client metrics setting"),
        ("no.such", None),
    ],
)
def test_a_setting_of_another_resource_gets_a_hint(key: str, home: str | None) -> None:
    assert misplaced_setting_hint(key) == home

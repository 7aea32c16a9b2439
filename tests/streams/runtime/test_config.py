"""A program's own settings stand among those of its Kafka client, and are taken out before that sees them."""

from __future__ import annotations

import pytest

from moldau.client.config import Connection
from moldau.core.base.errors import ConfigError
from moldau.streams.runtime.config import StreamsConfig, split_settings


def test_stream_settings_are_separated_from_client_settings() -> None:
    given = {"state.dir": "/state", "moldau.snapshot.interval.ms": "0", "linger.ms": "5"}
    options, connection = split_settings(Connection.build("localhost:1", "", "", given))
    assert (options.directory("app", {}), options.snapshot_interval_ms) == ("/state/app", 0)
    assert connection.settings["linger.ms"] == "5"
    assert not given.keys() - {"linger.ms"} & connection.settings.keys()
    assert StreamsConfig().directory("app", {"XDG_STATE_HOME": "/home/state"}) == "/home/state/moldau/streams/app"


def test_impossible_values_are_named() -> None:
    with pytest.raises(ConfigError, match=r"Invalid value 0 for configuration commit\.interval\.ms"):
        split_settings(Connection.build("localhost:1", "", "", {"commit.interval.ms": "0"}))


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, False),
        ({"moldau.consistent": "true"}, True),
        ({"moldau.consistent": "true", "moldau.standby": "false"}, False),
    ],
)
def test_only_a_consistent_program_has_standbys_by_default(settings, expected):
    assert split_settings(Connection.build("localhost:1", "", "", settings))[0].has_standbys is expected


def test_the_standby_setting_of_kafka_streams_is_explained():
    with pytest.raises(ConfigError, match=r"use moldau\.standby=true"):
        split_settings(Connection.build("localhost:1", "", "", {"num.standby.replicas": "1"}))

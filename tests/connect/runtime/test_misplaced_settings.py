"""Files for the database connectors may have settings that Kafka Connect ignores there."""

from __future__ import annotations

import sqlite3
from pathlib import Path

import pytest

from moldau.connect import BadSettings
from moldau.connect.runtime.config import ConnectorConfig, validate_config
from moldau.connect.runtime.worker_settings import WorkerSettings
from tests.support.apps.connect_rig import ConnectRig
from tests.support.waiting import wait_until

CAPTURE = {"database.hostname": "db", "database.user": "u", "database.dbname": "shop", "topic.prefix": "db"}
SINK = {"connection.url": "jdbc:postgresql://db/shop", "topics": "t"}
LEAST = {
    **dict.fromkeys(("PostgresConnector", "MySqlConnector", "MariaDbConnector"), CAPTURE),
    **dict.fromkeys(("JdbcSink", "DebeziumJdbcSink"), SINK),
    "JdbcSource": {"connection.url": "jdbc:postgresql://db/shop", "mode": "bulk"},
    "FileStreamSink": {"file": "out", "topics": "t"},
}


def validated(connector: str, name: str) -> ConnectorConfig:
    return validate_config(
        {"name": "n", "connector.class": connector, **LEAST[connector], name: "1"}, WorkerSettings({})
    )


@pytest.mark.parametrize(
    ("connector", "name"),
    [
        ("MySqlConnector", "database.names"),
        ("MariaDbConnector", "slot.name"),
        ("PostgresConnector", "database.schema"),
        ("PostgresConnector", "internal.key.converter.schemas.enable"),
        ("JdbcSource", "producer.request.timeout.ms"),
        ("JdbcSink", "schema.evolution"),
        ("MySqlConnector", "message.max.bytes"),
        ("DebeziumJdbcSink", "database.type"),
        ("DebeziumJdbcSink", "heartbeat.interval.ms"),
    ],
)
@pytest.mark.old_defaults  # a newer set adds settings of its own
def test_a_setting_of_something_else_is_ignored(connector: str, name: str) -> None:
    config = validated(connector, name)
    assert list(config.ignored) == [name]
    assert config.own == {key: value for key, value in LEAST[connector].items() if key != "topics"}


@pytest.mark.parametrize(("connector", "name"), [("PostgresConnector", "slot.name"), ("JdbcSink", "max.retries")])
def test_the_same_name_counts_where_it_belongs(connector: str, name: str) -> None:
    assert validated(connector, name).own[name] == "1"


@pytest.mark.parametrize(
    ("connector", "name", "why"),
    [
        ("MySqlConnector", "database.hostnme", "did you mean database.hostname"),
        ("PostgresConnector", "slot.nam", "did you mean slot.name"),
        ("JdbcSink", "column.exclude.list", "no such setting"),
        ("MySqlConnector", "database.sslmode", "did you mean database.ssl.mode"),
        ("JdbcSource", "key", "ValueToKey"),
        ("PostgresConnector", "after.state.only", "ExtractNewRecordState"),
        ("FileStreamSink", "acks", "no such setting"),
    ],
)
def test_typos_and_settings_that_a_user_relies_on_stay_errors(connector: str, name: str, why: str) -> None:
    with pytest.raises(BadSettings, match=why) as raised:
        validated(connector, name)
    assert list(raised.value.problems) == [name]


def test_the_task_warns_of_an_ignored_setting(
    rig: ConnectRig, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    sqlite3.connect(tmp_path / "shop.db").close()
    source = {"connector.class": "JdbcSource", "connection.url": f"jdbc:sqlite:{tmp_path}/shop.db", "mode": "bulk"}
    with rig.worker() as worker:
        worker.add({"name": "shop", **source, "auto.create": "true"})
        wait_until(
            lambda: "shop: auto.create has no effect, as in Kafka Connect: it is a setting of sinks" in caplog.text
        )

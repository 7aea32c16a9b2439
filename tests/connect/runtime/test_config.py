"""A connector's configuration: whose setting is whose, and nothing ignored."""

from __future__ import annotations

import pytest

from moldau.connect import BadSettings
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.converters.plain import StringConverter
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.worker_settings import WorkerSettings

SOURCE = {"name": "a", "connector.class": "tests.support.apps.connectors:Lines", "file": "f", "topic": "t"}
SINK = {"name": "b", "connector.class": "tests.support.apps.connectors:JsonLines", "file": "f", "topics": "t"}


def problems(given: dict[str, str], worker: dict[str, str] | None = None) -> dict[str, str]:
    with pytest.raises(BadSettings) as raised:
        validate_config(given, WorkerSettings(worker or {}))
    return raised.value.problems


def test_settings_are_split_between_connector_and_client() -> None:
    config = validate_config(
        {**SOURCE, "batch.size": "5", "producer.override.linger.ms": "7", "_comment": "Use ${env:UNSET}"},
        WorkerSettings({}),
    )
    assert config.own == {"file": "f", "topic": "t", "batch.size": "5"}
    assert config.client == {"linger.ms": "7"}
    assert config.is_source
    assert validate_config({**SINK, "tasks.max": "3"}, WorkerSettings({})).tasks == 3


def test_a_connector_whose_stop_needs_start_is_valid(monkeypatch: pytest.MonkeyPatch) -> None:
    kind = validate_config(SINK, WorkerSettings({})).kind
    monkeypatch.setattr(kind, "stop", lambda sink: sink.opened_by_start.close())
    assert validate_config(SINK, WorkerSettings({})).kind is kind


def test_the_converter_of_a_connector_overrides_that_of_the_worker() -> None:
    plain = validate_config(SOURCE, WorkerSettings({}))
    assert isinstance(plain.key_converter, StringConverter)
    assert plain.value_converter.encode({"a": 1}, None) == b'{"a":1}'
    worker = WorkerSettings({"value.converter": "JsonConverter", "value.converter.schemas.enable": "false"})
    assert validate_config(SOURCE, worker).value_converter.encode({"a": 1}, None) == b'{"a":1}'
    own = validate_config({**SOURCE, "value.converter": "org.apache.kafka.connect.json.JsonConverter"}, worker)
    assert isinstance(own.value_converter, JsonConverter)
    assert b"schema" in (own.value_converter.encode({"a": 1}, None) or b"")


@pytest.mark.parametrize(
    ("more", "name", "why"),
    [
        ({"transforms": "x", "transforms.x.type": "y"}, "transforms.x.type", "unknown type y"),
        ({"header.converter": "x"}, "header.converter", "does not support"),
        ({"fiel": "x"}, "fiel", "did you mean file?"),
        ({"tasks.max": "0"}, "tasks.max", "must be at least 1"),
        ({"value.converter": "Avro"}, "value.converter", "unknown converter"),
        ({"value.converter.odd": "1"}, "value.converter.odd", "no such setting"),
        ({"producer.override.odd": "1"}, "producer.override.odd", "No such configuration property"),
        ({"offsets.storage.topic": "own"}, "offsets.storage.topic", "does not support"),
        ({"topics": "1"}, "topics", "no such setting"),
        ({"file": "${file:/no/such:x}"}, "file", "No such file"),
    ],
)
def test_unsupported_settings_are_rejected_by_name(more: dict[str, str], name: str, why: str) -> None:
    assert why in problems({**SOURCE, **more})[name]


def test_an_invalid_topic_pattern_is_rejected() -> None:
    assert "nothing to repeat" in problems({**SINK, "topics": "", "topics.regex": "*.orders"})["topics.regex"]


def test_an_invalid_allowlist_of_variables_is_rejected() -> None:
    name = "config.providers.env.param.allowlist.pattern"
    assert "missing )" in problems(SINK, {name: "("})[name]


def test_conflicting_settings_are_rejected() -> None:
    dead = "errors.deadletterqueue.topic.name"
    assert "topics" in problems({**SINK, "topics": ""})
    assert "topics" in problems({**SINK, "topics.regex": "t.*"})
    assert "errors.tolerance=all" in problems({**SINK, dead: "d"})[dead]
    assert "reads this topic" in problems({**SINK, dead: "t", "errors.tolerance": "all"})[dead]
    disabled = {"exactly.once.source.support": "disabled"}
    assert "exactly.once.support" in problems({**SOURCE, "exactly.once.support": "required"}, disabled)


@pytest.mark.parametrize("name", ["name", "connector.class"])
def test_name_and_connector_class_are_required(name: str) -> None:
    assert list(problems({key: value for key, value in SOURCE.items() if key != name})) == [name]


def test_a_kafka_connect_worker_file_is_accepted_and_typos_rejected() -> None:
    worker = WorkerSettings(
        {
            "bootstrap.servers": "b:9092",
            "group.id": "g",
            "key.converter": "org.apache.kafka.connect.json.JsonConverter",
            "config.storage.topic": "c",
            "plugin.path": "/usr/share/java",
            "producer.linger.ms": "9",
            "sasl.mechanism": "PLAIN",
        }
    )
    assert worker.client == {"bootstrap.servers": "b:9092", "sasl.mechanism": "PLAIN"}
    assert worker.ignored == ["plugin.path"]
    assert validate_config(SOURCE, worker).client == {"linger.ms": "9"}
    with pytest.raises(BadSettings, match=r"offset\.storage\.topics"):
        WorkerSettings({"offset.storage.topics": "x"})
    with pytest.raises(BadSettings, match=r"value\.converter"):
        WorkerSettings({"value.converter": "Avro"})


def test_common_settings_that_cannot_change_the_result_are_accepted() -> None:
    more = {
        "header.converter": "org.apache.kafka.connect.storage.SimpleHeaderConverter",
        "errors.retry.timeout": "-1",
        "errors.retry.delay.max.ms": "1000",
        "config.action.reload": "none",
        "tasks.max.enforce": "false",
        "connector.plugin.version": "3.1.0",
        "value.converter.plugin.version": "4.3.1",
        "consumer.override.fetch.max.wait.ms": "10",
        "admin.override.client.id": "mine",
    }
    assert validate_config({**SOURCE, **more}, WorkerSettings({})).admin_client == {"client.id": "mine"}
    assert "define their own" in problems({**SOURCE, "transaction.boundary": "connector"})["transaction.boundary"]
    dead = "errors.deadletterqueue.topic.name"
    assert "only sinks" in problems({**SOURCE, dead: "dead"})[dead]

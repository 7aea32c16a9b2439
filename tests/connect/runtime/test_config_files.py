"""Files as people write them: three formats, several connectors, and the worker's settings among them."""

from __future__ import annotations

import pytest

from moldau.connect.runtime.config_files import ConfigFiles, read
from moldau.core.base.errors import ConfigError

LOGS = {"name": "logs", "connector.class": "X", "batch.size": "5", "on": "true"}


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("a.json", '{"name": "logs", "config": {"connector.class": "X", "batch.size": 5, "on": true}}'),
        ("a.json", '{"name": "logs", "connector.class": "X", "batch.size": 5, "on": "true"}'),
        ("a", '\n [{"name": "logs", "config": {"connector.class": "X", "batch.size": 5, "on": true}}]'),
        ("a.json", '{"config": {"name": "logs", "connector.class": "X", "batch.size": 5, "on": true}, "tasks": []}'),
        ("a.properties", "# a comment\r\nname=logs\r\nconnector.class=X\r\nbatch.size=5\r\non = true"),
        ("a", "name=logs\nconnector.class=X\nbatch.size=5\non=true"),
        ("a.toml", 'name = "logs"\nconnector.class = "X"\n"batch.size" = 5\non = true'),
        ("a.toml", '[connectors.logs]\n"connector.class" = "X"\nbatch.size = 5\non = true'),
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_connector_is_read_from_each_format_and_encoding(name: str, content: str, encoding: str) -> None:
    assert read({name: content.encode(encoding)}) == ConfigFiles({}, [LOGS])


def test_files_may_hold_worker_settings_and_several_connectors() -> None:
    toml = b'"group.id" = "g"\n[connectors.a]\n"connector.class" = "X"\n[connectors.b]\n"connector.class" = "Y"'
    found = read({"all.toml": toml, "c.properties": b"name=c\nconnector.class=Z"})
    assert found.worker == {"group.id": "g"}
    assert [each["name"] for each in found.connectors] == ["a", "b", "c"]


@pytest.mark.parametrize(
    ("files", "why"),
    [
        ({"a": "connector.class=X"}, "a: name: missing required setting"),
        (
            {"a": "name=n\nconnector.class=X", "b": "name=n\nconnector.class=X"},
            "b: connector n is already defined in a",
        ),
        ({"a": "group.id=x", "b": "name=n\nconector.class=X"}, "b has no connector.class"),
        ({"a.json": "{"}, "a.json is not valid JSON"),
        ({"a.json": '// logs\n{"connector.class": "x"}'}, "a.json is not valid JSON"),
        ({"a.json": '{"name": "n", "config": {"connector.class": null}}'}, "connector.class: must be a string"),
        (
            {"a.json": '{"name": "n", "config": {"name": "m", "connector.class": "X"}}'},
            "named n, but its config says m",
        ),
        ({"a.json": '{"name": "n", "confg": {}, "config": {}}'}, "confg"),
        ({"a.json": "[1]"}, "a connector must be an object"),
        ({"a.toml": "a ="}, "a.toml: "),
        ({"a.toml": "connectors = 1"}, "each connector must be a table"),
    ],
)
def test_files_that_are_wrong_are_named(files: dict[str, str], why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        read({name: content.encode() for name, content in files.items()})


def test_a_name_that_is_null_is_missing() -> None:
    with pytest.raises(ConfigError, match="name: missing required setting"):
        read({"a.json": b'{"name": null, "config": {"connector.class": "JdbcSink"}}'})

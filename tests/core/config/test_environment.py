"""Environment variables as settings: names, values as Kafka's image reads them, and what is none of ours."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

import moldau
from moldau.core.base.errors import ConfigError
from moldau.core.config.environment import (
    NOT_SETTINGS,
    EnvironmentSetting,
    from_kafka,
    from_moldau,
    is_service_discovery_variable,
    key_of_variable,
)
from moldau.core.config.node_config import options

KNOWN = {"node.id", "sasl.jaas.config", "ssl.keystore.key", "moldau.durability", "log.dirs"}.__contains__


def kafkas(**environment: str) -> dict[str, str]:
    warnings: list[str] = []
    found = {key: text for key, (text, _) in from_kafka(KNOWN, environment, warnings).items()}
    assert warnings == []
    return found


@pytest.mark.parametrize(
    ("name", "key"),
    [
        ("KAFKA_ADVERTISED_LISTENERS", "advertised.listeners"),
        ("KAFKA_ABC__DEF", "abc_def"),
        ("KAFKA_ABC___DEF", "abc-def"),
        ("KAFKA_A_B__C___D", "a.b_c-d"),
    ],
)
def test_variable_names_follow_kafkas_image(name: str, key: str) -> None:
    assert key_of_variable(name, "KAFKA_") == key


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ('required user_a=\\"x\\";', 'required user_a="x";'),
        ("required \\\n  user_a=x;\n", "required user_a=x;"),
        ("-----BEGIN KEY-----\\nabc=\\n", "-----BEGIN KEY-----\nabc=\n"),
        ("\\u0041\\:b", "A:b"),
        ("  a b ", "a b "),
        ("", ""),
    ],
)
def test_values_are_read_as_in_a_properties_file(text: str, value: str) -> None:
    assert kafkas(KAFKA_SASL_JAAS_CONFIG=text) == {"sasl.jaas.config": value}


def test_further_lines_are_settings_or_the_same_value() -> None:
    assert kafkas(KAFKA_NODE_ID="2\nlog.dirs=/a\n# a comment") == {"node.id": "2", "log.dirs": "/a"}
    assert kafkas(KAFKA_NODE_ID="2\nlog.dirs=/a", KAFKA_LOG_DIRS="/b") == {"node.id": "2", "log.dirs": "/b"}
    for text in ("-----BEGIN KEY-----\nabc=\n-----END KEY-----\n", 'required\n user_a="b\\"c";'):
        assert kafkas(KAFKA_SSL_KEYSTORE_KEY=text) == {"ssl.keystore.key": text}


def test_a_broken_escape_is_named_without_the_value() -> None:
    environment = {"KAFKA_SASL_JAAS_CONFIG": "C:\\users", "KAFKA_SSL_KEYSTORE_KEY": "\\u12"}
    with pytest.raises(ConfigError) as caught:
        from_kafka(KNOWN, environment, [])
    assert [line.partition(":")[0] for line in str(caught.value).splitlines()] == [
        f"variable {name}" for name in environment
    ]
    assert "sers" not in str(caught.value)


def test_our_values_are_taken_as_they_stand() -> None:
    found = from_moldau(KNOWN, {"MOLDAU_DURABILITY": "a\\b\nlog.dirs=/x", "MOLDAU_MOLDAU_DURABILITY": "synced"})
    assert found == {"moldau.durability": EnvironmentSetting("synced", "MOLDAU_MOLDAU_DURABILITY")}
    assert from_moldau(KNOWN, {"MOLDAU_LOG_DIRS": "a\\b\nc"}) == {
        "log.dirs": EnvironmentSetting("a\\b\nc", "MOLDAU_LOG_DIRS")
    }


@pytest.mark.parametrize("service", ["", "_METRICS", "_1"])
def test_kubernetes_service_variables_set_nothing(service: str) -> None:
    """What a pod of Kubernetes has for each Service of its namespace."""
    port = "PORT_9092_TCP"
    url = "tcp://10.0.0.7:9092"
    variables = {"SERVICE_HOST": "10.0.0.7", "SERVICE_PORT": "9092", "SERVICE_PORT_KAFKA_TLS": "9092", "PORT": url}
    variables |= {port: url, f"{port}_PROTO": "tcp", f"{port}_PORT": "9092", f"{port}_ADDR": "10.0.0.7"}
    assert from_moldau(KNOWN, {f"MOLDAU{service}_{name}": text for name, text in variables.items()}) == {}
    assert kafkas(**{f"KAFKA{service}_{name}": text for name, text in variables.items()}) == {}


def test_a_variable_that_only_resembles_a_service_is_reported() -> None:
    for name in ("MOLDAU_PORT", "MOLDAU_SERVICE", "MOLDAU_PORT_NUMBER", "MOLDAU_TRACEBAK", "MOLDAU_NODE_IDS"):
        assert len(from_moldau(KNOWN, {name: "9092"})) == 1


def test_no_setting_is_taken_for_a_service() -> None:
    names = [key.upper().replace(".", "_") for key in options()]
    assert [name for name in names if is_service_discovery_variable(f"MOLDAU_{name}", "9092")] == []


def test_every_variable_of_the_command_line_is_known() -> None:
    """`serve` starts whatever variables the other commands have."""
    named = {
        name
        for path in Path(moldau.__file__).parent.rglob("*.py")
        # Not every such word is a variable: errors of conditional appends have names like it.
        if re.search(r"environ|envvar", text := path.read_text(encoding="utf-8"))
        for name in re.findall(r'"(MOLDAU_[A-Z_]+)"', text)
    }
    assert "MOLDAU_TRACEBACK" in named
    known = options()
    assert {key for key in from_moldau(known.__contains__, dict.fromkeys(named, "x")) if key not in known} == set()
    assert all(name.startswith("MOLDAU_") for name in NOT_SETTINGS)

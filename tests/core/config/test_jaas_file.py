"""Users from the JAAS file that KAFKA_OPTS names, as compose files do."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.config.jaas_file import path_in, settings_in
from moldau.core.config.sasl_config import sasl_settings
from moldau.security.sasl.jaas import jaas_options
from tests.support.text_encodings import saved

FILE = """
// for the broker
KafkaServer {
  org.apache.kafka.common.security.plain.PlainLoginModule required
  username="admin" password="a;{}//"
  user_admin="a;{}//" /* ours */ user_alice='b';
  org.apache.kafka.common.security.scram.ScramLoginModule required username="admin" password="x";
};
outside.KafkaServer { org.apache.kafka.common.security.plain.PlainLoginModule required user_bob="c"; };
Client { org.apache.zookeeper.server.auth.DigestLoginModule required username="z" password="z"; };
"""


def test_a_jaas_file_is_read_in_any_encoding(tmp_path: Path) -> None:
    path = tmp_path / "jaas.conf"
    path.write_text(FILE)
    plain = settings_in(str(path), "INSIDE://:1")
    for form, content in saved(FILE).items():
        path.write_bytes(content)
        assert settings_in(str(path), "INSIDE://:1") == plain, form


def test_the_jaas_file_is_found_in_kafka_opts() -> None:
    assert path_in({"KAFKA_OPTS": "-Xmx1g -Djava.security.auth.login.config=/etc/kafka/server_jaas.conf"}) == (
        "/etc/kafka/server_jaas.conf"
    )
    assert path_in({"KAFKA_OPTS": '"-Djava.security.auth.login.config=/a b"'}) == "/a b"
    assert path_in({"KAFKA_OPTS": '-Dx="'}) == path_in({"KAFKA_OPTS": "-Dx=y"}) == path_in({}) == ""


def test_each_listener_has_its_section_or_that_of_all(tmp_path: Path) -> None:
    path = tmp_path / "jaas.conf"
    path.write_text(FILE)
    found = settings_in(str(path), "INSIDE://0.0.0.0:9092, OUTSIDE://0.0.0.0:9093")
    given = {**found, "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256"}
    assert sasl_settings(given, "INSIDE").plain_users == {"admin": "a;{}//", "alice": "b"}
    assert sasl_settings(given, "OUTSIDE").plain_users == {"bob": "c"}
    assert jaas_options(found["listener.name.inside.scram-sha-512.sasl.jaas.config"])["password"] == "x"
    assert not any(key.startswith("listener.name.outside.scram") for key in found)


@pytest.mark.parametrize(
    "text", ["KafkaServer {", "KafkaServer { x.PlainLoginModule required user_a=hidden };", "hidden"]
)
def test_a_broken_file_is_refused_without_its_secrets(text: str, tmp_path: Path) -> None:
    path = tmp_path / "jaas.conf"
    path.write_text(text)
    with pytest.raises(ConfigError, match=r"jaas\.conf: (a|each section) ") as caught:
        settings_in(str(path), "A://:1")
    assert "hidden" not in str(caught.value)


def test_a_missing_jaas_file_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="No such file"):
        settings_in(str(tmp_path / "none"), "A://:1")

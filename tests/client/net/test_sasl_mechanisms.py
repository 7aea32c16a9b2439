"""What a cluster says of logins before anybody has one."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.client.config import Connection
from moldau.client.errors import NotListening
from moldau.client.net.sasl_mechanisms import accepted_mechanisms, without_login
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import refusing_port
from tests.support.security.sasl_logins import SETTINGS


def test_without_login_drops_sasl_settings_and_keeps_tls() -> None:
    given = {"security.protocol": "SASL_SSL", "sasl.username": "u", "sasl.password": "p", "ssl.ca.location": "/ca"}
    settings = without_login(Connection.build("host:1", "", "", given)).settings
    assert not any(key.startswith("sasl") for key in settings)
    assert (settings["security.protocol"], settings["ssl.ca.location"]) == ("ssl", "/ca")


def test_the_mechanisms_of_a_listener_are_discovered(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path, SETTINGS) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        assert set(accepted_mechanisms(connection, "me")) == {"PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512"}


def test_a_closed_port_raises_not_listening() -> None:
    with refusing_port() as port, pytest.raises(NotListening, match="no broker answers"):
        accepted_mechanisms(Connection.build(f"127.0.0.1:{port}", ""), "me")

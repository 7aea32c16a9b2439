"""What a cluster says of logins; SASL itself: tests/console/test_app.py."""

from __future__ import annotations

import pytest

from moldau.client.config import Connection
from moldau.client.errors import NotListening
from moldau.client.net.user_logins import LoginTarget, subject_of
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import refusing_port


def test_the_credentials_of_a_profile_are_not_used_for_users() -> None:
    settings = {"security.protocol": "SASL_SSL", "sasl.username": "u", "sasl.password": "p", "ssl.ca.location": "/ca"}
    target = LoginTarget("x", Connection.build("host:1", "", "", settings))
    assert not any(key.startswith("sasl") for key in target.connection.settings)
    assert target.connection.settings["security.protocol"] == "ssl"
    assert target.connection.settings["ssl.ca.location"] == "/ca"
    token = target.with_token("t").settings
    assert (token["security.protocol"], token["sasl.mechanism"]) == ("sasl_ssl", "OAUTHBEARER")


def test_a_cluster_without_sasl_has_no_mechanisms(broker: InProcessBroker) -> None:
    assert LoginTarget("x", Connection.build(f"127.0.0.1:{broker.port}", "")).mechanisms() == ()


def test_an_unreachable_cluster_raises_not_listening() -> None:
    with refusing_port() as port, pytest.raises(NotListening, match="no broker answers"):
        LoginTarget("x", Connection.build(f"127.0.0.1:{port}", "")).mechanisms()


@pytest.mark.parametrize("token", ["", "a.b.c", "a.e30.c", "a.W10.c", "a.\u00e9.c"])
def test_a_token_without_a_subject_gets_the_mechanism_name(token: str) -> None:
    assert subject_of(token) == "OAUTHBEARER"

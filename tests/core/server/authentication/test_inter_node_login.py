"""Logins at other nodes come from the settings of the listener's name."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.config.node_config import NodeConfig, parse_node_config
from moldau.core.net.network_client import NodeLogin
from moldau.core.server.authentication.inter_node_login import inter_node_logins, login_at
from tests.support.security.certificates import Site

MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule required"
THREE = {
    "log.dirs": "/x",
    "listeners": "INSIDE://:1,CONTROLLER://:2",
    "listener.security.protocol.map": "INSIDE:SASL_PLAINTEXT,CONTROLLER:PLAINTEXT",
    "controller.listener.names": "CONTROLLER",
    "inter.broker.listener.name": "INSIDE",
    "controller.quorum.voters": "1@a:1,2@b:1",
    "sasl.enabled.mechanisms": "PLAIN",
    "sasl.mechanism.inter.broker.protocol": "PLAIN",
    "listener.name.inside.plain.sasl.jaas.config": f'{MODULE} username="node" password="secret" user_node="secret";',
}


def login(configs: NodeConfig, listener: str) -> NodeLogin:
    return login_at(listener, configs.given, configs.broker, configs.cluster)


def test_each_listener_has_its_own_login() -> None:
    configs = parse_node_config(THREE)
    assert login(configs, "CONTROLLER") == NodeLogin()
    assert login(configs, "INSIDE") == NodeLogin(None, "PLAIN", "node", "secret")


@pytest.mark.parametrize(
    ("changed", "says"),
    [
        ({"sasl.mechanism.inter.broker.protocol": "GSSAPI"}, "sasl.mechanism.inter.broker.protocol is GSSAPI"),
        ({"listener.name.inside.plain.sasl.jaas.config": f'{MODULE} user_a="b";'}, "needs a username and a password"),
    ],
)
def test_a_login_that_is_missing_stops_the_start(changed: dict[str, str], says: str) -> None:
    configs = parse_node_config({**THREE, **changed})
    with pytest.raises(ConfigError, match=says):
        inter_node_logins(configs.given, configs.broker, configs.cluster)


def test_tls_trusts_and_shows_what_the_listener_does(tmp_path: Path) -> None:
    site = Site(tmp_path)
    protocols = {"listener.security.protocol.map": "INSIDE:SSL,CONTROLLER:PLAINTEXT"}
    configs = parse_node_config({**THREE, **protocols, **site.keys()})
    made = login(configs, "INSIDE").tls
    assert made is not None
    context = made()
    assert context.check_hostname
    assert context.cert_store_stats()["x509_ca"] == 1

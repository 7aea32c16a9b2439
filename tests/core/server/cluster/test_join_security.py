"""The security settings that `moldau cluster join` copies."""

from __future__ import annotations

from moldau.core.server.cluster.join_security import JoinSecurity, for_node, logins_from_client, security_to_join
from moldau.security.sasl.jaas import jaas_options


def test_security_settings_are_copied_and_secrets_are_named() -> None:
    copied = {
        "listener.security.protocol.map": "INSIDE:SASL_SSL,OUTSIDE:SSL,CONTROLLER:SASL_SSL",
        "inter.broker.listener.name": "INSIDE",
        "sasl.enabled.mechanisms": "SCRAM-SHA-512",
        "listener.name.controller.sasl.enabled.mechanisms": "PLAIN",
        "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-512",
        "sasl.mechanism.controller.protocol": "PLAIN",
        "super.users": "User:node",
    }
    others = {"listeners": "INSIDE://:1,OUTSIDE://:2,CONTROLLER://:3", "log.dirs": "/data", "ssl.key.password": None}
    assert security_to_join({**copied, **others}, "CONTROLLER") == JoinSecurity(
        copied,
        [
            "listener.name.controller.plain.sasl.jaas.config",
            "listener.name.inside.scram-sha-512.sasl.jaas.config",
            "ssl.key.password",
        ],
        ["INSIDE", "OUTSIDE"],
    )


def test_a_node_copies_the_metrics_principal() -> None:
    settings = {"moldau.metrics.principal": "User:operator"}
    assert security_to_join(settings, "CONTROLLER").settings == settings


def test_a_node_needs_neither_the_key_of_another_node_nor_secrets_of_listeners_that_it_lacks() -> None:
    inside, outside = (f"listener.name.{name}.plain.sasl.jaas.config" for name in ("inside", "outside"))
    settings = {"ssl.keystore.location": "/a.pem", "ssl.keystore.type": "PEM"}
    security = JoinSecurity(settings, [inside, outside, "ssl.key.password"], ["INSIDE", "OUTSIDE"])
    assert for_node(security, {"listeners": "PLAINTEXT://d:1"}).secrets == [inside, "ssl.key.password"]
    with_key = for_node(security, {"listeners": "INSIDE://d:1,OUTSIDE://d:2", "ssl.keystore.key": "own"})
    assert with_key.settings == {"ssl.keystore.type": "PEM", "inter.broker.listener.name": "INSIDE"}
    assert with_key.secrets == [inside, outside]


def test_a_login_serves_only_where_nodes_use_its_mechanism() -> None:
    settings = {
        "controller.listener.names": "CONTROLLER",
        "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-512",
        "sasl.mechanism.controller.protocol": "PLAIN",
    }
    client = {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": "node", "sasl.password": 'a"b\\c;'}
    ((name, jaas),) = logins_from_client(settings, client).items()
    assert name == "listener.name.plaintext.scram-sha-512.sasl.jaas.config"
    assert jaas_options(jaas) == {"username": "node", "password": client["sasl.password"]}
    assert logins_from_client(settings, {}) == {}

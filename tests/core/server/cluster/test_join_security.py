"""The security settings that `moldau cluster join` copies."""

from __future__ import annotations

from moldau.core.server.cluster.join_security import security_to_join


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
    assert security_to_join({**copied, **others}, "CONTROLLER") == (
        copied,
        [
            "listener.name.controller.plain.sasl.jaas.config",
            "listener.name.inside.scram-sha-512.sasl.jaas.config",
            "ssl.key.password",
        ],
        ["INSIDE", "OUTSIDE"],
    )

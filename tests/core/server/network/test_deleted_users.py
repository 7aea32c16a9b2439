"""Deleting a user does not close the connections between nodes."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from moldau.core.config.node_config import parse_node_config
from moldau.core.server.authentication.inter_node_login import node_principals
from moldau.core.server.network.deleted_users import must_close
from moldau.security import acl_text
from moldau.security.acl import Authorizer

SETTINGS = {
    "log.dirs": "unused",
    "listeners": "INSIDE://127.0.0.1:0,OUTSIDE://127.0.0.1:0",
    "listener.security.protocol.map": "INSIDE:SASL_PLAINTEXT,OUTSIDE:SASL_PLAINTEXT",
    "inter.broker.listener.name": "INSIDE",
    "sasl.enabled.mechanisms": "SCRAM-SHA-256",
    "sasl.mechanism.inter.broker.protocol": "SCRAM-SHA-256",
    "listener.name.inside.scram-sha-256.sasl.jaas.config": (
        'org.apache.kafka.common.security.scram.ScramLoginModule required username="node" password="p";'
    ),
}


@pytest.mark.parametrize(
    ("user", "listener", "brokers", "closed"),
    [
        ("node", "INSIDE", 3, False),
        ("node-2", "INSIDE", 3, False),
        ("alice", "INSIDE", 3, True),
        ("node", "OUTSIDE", 3, True),
        ("node", "INSIDE", 1, True),
    ],
)
def test_a_deleted_user_is_disconnected_unless_it_links_the_brokers(
    user: str, listener: str, brokers: int, closed: bool
) -> None:
    configs = parse_node_config(SETTINGS)
    services = SimpleNamespace(
        logins=SimpleNamespace(node_principals=node_principals(configs.given, configs.broker, configs.cluster)),
        authorizer=Authorizer(acl_text.parse("allow User:node-2 cluster-action on cluster")),
    )
    ctx: Any = SimpleNamespace(
        principal=f"User:{user}",
        client_host="127.0.0.1",
        listener_name=listener,
        on_controller_listener=False,
        services=services,
        image=SimpleNamespace(brokers=range(brokers)),
        authentication=SimpleNamespace(by_token=False, dialogue=SimpleNamespace(mechanism="SCRAM-SHA-256")),
    )
    assert must_close(ctx, frozenset({ctx.principal})) is closed

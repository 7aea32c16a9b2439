"""Denials say which right is asked for; everything else stays as it came."""

from __future__ import annotations

from pathlib import Path

import pytest
from confluent_kafka import KafkaError, KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.diagnostics.authorization_errors import (
    GROUP,
    TOPIC,
    TRANSACTIONAL_ID,
    authorization_error,
    explain_authorization,
)
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.authorized_broker import SETTINGS


def test_only_denials_of_that_resource_are_named() -> None:
    error = KafkaError(29, "Authorization failed.")
    with (
        pytest.raises(KafkaException, match="Authorization failed: requires read on topic t") as named,
        explain_authorization("read", TOPIC, "t"),
    ):
        raise KafkaException(error)
    assert named.value.args[0].code() == 29
    assert authorization_error(error, "read", GROUP, "g") is None
    fatal = authorization_error(
        KafkaError(-150, "x: TRANSACTIONAL_ID_AUTHORIZATION_FAILED"), "write", TRANSACTIONAL_ID, "id"
    )
    assert fatal is not None
    assert str(fatal.args[0].str()).endswith("requires write on transactional-id id")
    assert authorization_error(None, "read", GROUP, "g") is None
    for other in (KafkaException(error), KafkaException("a text")):
        with pytest.raises(KafkaException) as same, explain_authorization("read", GROUP, "g"):
            raise other
        assert same.value is other


def test_a_denial_names_the_required_operation(tmp_path: Path) -> None:
    closed = {**SETTINGS, "allow.everyone.if.no.acl.found": "false"}
    with InProcessBroker(tmp_path, closed) as broker:
        cluster = Admin(Connection.build(f"127.0.0.1:{broker.port}", ""))
        with pytest.raises(KafkaException, match="requires create on topic t"):
            cluster.create_topic("t", 1, 1, {})
        with pytest.raises(KafkaException, match="requires describe on topic t"):
            cluster.topics(["t"])
        with pytest.raises(KafkaException, match="requires describe on group g"):
            cluster.group("g")

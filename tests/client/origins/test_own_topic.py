"""How a writer declares origins on Apache Kafka, with and without the rights for its own topic."""

from __future__ import annotations

import logging
from functools import partial
from pathlib import Path

import pytest

from moldau.client.admin.acls import acls, create_acls
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.origins.publisher import OriginPublisher
from moldau.core.protocol.derivations import copy_of
from moldau.security import acl_text
from tests.support import peer, requirements
from tests.support.security.followed_masks import hidden_fields, mask_of
from tests.support.security.limited_user import RULES
from tests.support.security.sasl_listener import add_sasl
from tests.support.waiting import wait_until

pytestmark = pytest.mark.external


def test_a_writer_asks_for_its_rights_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    requirements.need_peer()
    rules = {"authorizer.class.name": RULES["authorizer.class.name"], "super.users": "User:ANONYMOUS"}
    broker = peer.ApacheKafka(tmp_path, {**peer.SMALL_INTERNAL_TOPICS, **rules})
    listener = add_sasl(broker)
    module = "org.apache.kafka.common.security.plain.PlainLoginModule"
    broker.configs["listener.name.sasl_plaintext.plain.sasl.jaas.config"] = f'{module} required user_bob="b";'
    with broker:
        root = Connection.build(broker.bootstrap, "")
        bob = Connection.build(listener.bootstrap, "", overrides=listener.librdkafka("PLAIN", "bob", "b"))

        def allow(right: str) -> None:
            entries = acl_text.entries(["allow", "User:bob", *right.split()])
            create_acls(root, entries)
            wait_until(lambda: set(entries) <= set(acls(root)))

        allow("write,create on topic prefixed out")
        caplog.set_level(logging.INFO, "moldau.client")
        publisher = OriginPublisher(bob, "job", partial(copy_of, "in"))
        publisher.before_write("out1")
        with monkeypatch.context() as patched:
            patched.delattr(BrokerConnection, "ask")  # any further request fails the test
            publisher.before_write("out2")
            publisher.refresh()
        assert [record.levelname for record in caplog.records if "job" in record.getMessage()] == ["INFO"]
        assert not Admin(root).has_topic("job-moldau-origins")

        allow("read,write,create on topic job-moldau-origins")
        publisher = OriginPublisher(bob, "job", partial(copy_of, "in"))
        for topic in ("out1", "out2"):
            publisher.before_write(topic)
            Admin(root).create_topic(topic, 1, 1, {})
            Admin(root).new_topics([topic])
            assert hidden_fields(mask_of(root, topic, "email", "in")) == {"email"}

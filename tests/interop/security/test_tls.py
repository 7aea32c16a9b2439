"""Clients over TLS: by certificate, and by SASL with a password inside."""

from __future__ import annotations

import uuid
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, Producer

from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.certificates import Site

USERS = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_alice="secret";'
PATIENCE_S = 30.0
pytestmark = pytest.mark.slow


def both_ways(settings: dict[str, Any]) -> None:
    """A thousand records go out and come back."""
    topic = f"t-{uuid.uuid4().hex[:12]}"
    producer = Producer(settings)
    sent = [b"%d" % at * 500 for at in range(1000)]
    for value in sent:
        producer.produce(topic, value)
    assert producer.flush(PATIENCE_S) == 0
    consumer = Consumer({**settings, "group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    got: list[bytes | None] = []
    while len(got) < len(sent):
        message = consumer.poll(PATIENCE_S)
        assert message is not None
        got.append(message.value())
    consumer.close()
    assert got == sent


def test_a_client_with_a_certificate_produces_and_consumes(tmp_path: Path) -> None:
    site = Site(tmp_path)
    with InProcessBroker(tmp_path / "data", site.settings(**{"ssl.client.auth": "required"})) as broker:
        both_ways(
            {
                "bootstrap.servers": f"localhost:{broker.port}",
                "security.protocol": "SSL",
                "ssl.ca.location": site.ca,
                "ssl.certificate.location": site.client("alice"),
                "ssl.key.location": site.client("alice"),
            }
        )


def test_a_client_with_a_password_produces_and_consumes_over_tls(tmp_path: Path) -> None:
    site = Site(tmp_path)
    settings = site.settings(
        "SASL_SSL",
        **{"sasl.enabled.mechanisms": "PLAIN", "listener.name.sasl_ssl.plain.sasl.jaas.config": USERS},
    )
    with InProcessBroker(tmp_path / "data", settings) as broker:
        both_ways(
            {
                "bootstrap.servers": f"localhost:{broker.port}",
                "security.protocol": "SASL_SSL",
                "ssl.ca.location": site.ca,
                "sasl.mechanism": "PLAIN",
                "sasl.username": "alice",
                "sasl.password": "secret",
            }
        )

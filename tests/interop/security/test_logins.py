"""Every client that can, in every way: by password, by SCRAM and by a signed token inside TLS, and by certificate.

One record goes out and comes back. The token is written by the test, as an issuer whose keys stand in a file.
"""

from __future__ import annotations

import asyncio
import json
import time
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import aiokafka
import kafka
import pytest
from aiokafka.abc import AbstractTokenProvider
from aiokafka.helpers import create_ssl_context
from confluent_kafka import Consumer, Producer
from kafka.net.sasl.oauth import AbstractTokenProvider as OtherTokenProvider

from moldau.client.admin import users
from moldau.client.config import Connection
from moldau.core.config.oauth_config import JWKS_URL_KEY
from moldau.security.sasl.scram import ScramMechanism
from tests.support import foreign, requirements
from tests.support.brokers.in_process import InProcessBroker
from tests.support.clients.libraries import run
from tests.support.security.certificates import Site
from tests.support.security.sasl_logins import USERS
from tests.support.security.token_issuer import AUDIENCE, ISSUER, claims, key_set, token

PATIENCE_S = 60.0
LISTENERS = {"PLAIN": "SASL_PLAINTEXT", "SCRAM-SHA-512": "SASL_SSL", "OAUTHBEARER": "SASL_SSL", "certificate": "SSL"}
JAAS = "org.apache.kafka.common.security"
LOGIN_MODULES = {
    "PLAIN": f'{JAAS}.plain.PlainLoginModule required username="alice" password="secret";',
    "SCRAM-SHA-512": f'{JAAS}.scram.ScramLoginModule required username="alice" password="secret";',
    "OAUTHBEARER": f"{JAAS}.oauthbearer.OAuthBearerLoginModule required;",
}


class Way(NamedTuple):
    """How to get in, and where. `mechanism` is "certificate" for those without SASL."""

    mechanism: str
    bootstrap: str
    token: str
    ca: str
    certificate: str

    @property
    def protocol(self) -> str:
        return LISTENERS[self.mechanism]

    @property
    def tls(self) -> bool:
        return self.protocol.endswith("SSL")

    def plain(self) -> dict[str, str]:
        """For the programs of other languages (clients/README.md)."""
        found = {"ca": self.ca} if self.tls else {}
        if self.mechanism == "certificate":
            return {**found, "certificate": self.certificate}
        proof = {"token": self.token} if self.mechanism == "OAUTHBEARER" else {"user": "alice", "password": "secret"}
        return {**found, "mechanism": self.mechanism, **proof}

    def librdkafka(self) -> dict[str, Any]:
        found: dict[str, Any] = {"bootstrap.servers": self.bootstrap, "security.protocol": self.protocol}
        if self.tls:
            found["ssl.ca.location"] = self.ca
        if self.mechanism == "certificate":
            return {**found, "ssl.certificate.location": self.certificate, "ssl.key.location": self.certificate}
        found["sasl.mechanism"] = self.mechanism
        if self.mechanism == "OAUTHBEARER":
            return {**found, "oauth_cb": lambda _: (self.token, time.time() + 3600)}
        return {**found, "sasl.username": "alice", "sasl.password": "secret"}

    def java(self, directory: Path) -> dict[str, str]:
        found = {"security.protocol": self.protocol}
        if self.tls:
            found |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": self.ca}
        if self.mechanism == "certificate":
            return {**found, "ssl.keystore.type": "PEM", "ssl.keystore.location": self.certificate}
        found |= {"sasl.mechanism": self.mechanism, "sasl.jaas.config": LOGIN_MODULES[self.mechanism]}
        if self.mechanism == "OAUTHBEARER":
            file = directory / "token"
            file.write_text(self.token)
            handler = f"{JAAS}.oauthbearer.OAuthBearerLoginCallbackHandler"
            allowed = "org.apache.kafka.sasl.oauthbearer.allowed"
            found |= {
                "sasl.login.callback.handler.class": handler,
                "sasl.oauthbearer.token.endpoint.url": file.as_uri(),
            }
            found |= {f"{allowed}.urls": file.as_uri(), f"{allowed}.files": str(file)}
        return found


@pytest.fixture(scope="module")
def ways(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Way]]:
    directory = tmp_path_factory.mktemp("logins")
    site = Site(directory)
    (directory / "keys.json").write_bytes(key_set())
    settings = {
        **site.settings(),
        "listeners": ",".join(f"{name}://127.0.0.1:0" for name in dict.fromkeys(LISTENERS.values())),
        "listener.name.ssl.ssl.client.auth": "required",
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-512,OAUTHBEARER",
        "moldau.oauthbearer.password.users.allowed": "true",  # alice logs in with every mechanism
        "sasl.oauthbearer.expected.audience": AUDIENCE,
        "sasl.oauthbearer.expected.issuer": ISSUER,
        JWKS_URL_KEY: (directory / "keys.json").as_uri(),
        **{f"listener.name.{name}.plain.sasl.jaas.config": USERS for name in ("sasl_plaintext", "sasl_ssl")},
    }
    with InProcessBroker(directory / "data", settings) as broker:
        ports = {endpoint.name: endpoint.port for endpoint in broker.broker.endpoints}
        admin = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN"}
        admin |= {"sasl.username": "alice", "sasl.password": "secret"}
        connection = Connection(f"127.0.0.1:{ports['SASL_PLAINTEXT']}", admin)
        users.set_password(connection, "alice", "secret", [ScramMechanism.SCRAM_SHA_512])
        signed = token(claims(int(time.time())))
        yield {
            mechanism: Way(mechanism, f"localhost:{ports[protocol]}", signed, site.ca, site.client("alice"))
            for mechanism, protocol in LISTENERS.items()
        }
        assert broker.errors == []


def of_confluent(way: Way, topic: str, _: Path) -> list[str]:
    producer = Producer(way.librdkafka())
    producer.produce(topic, b"logged in")
    assert producer.flush(PATIENCE_S) == 0
    consumer = Consumer({**way.librdkafka(), "group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    message = consumer.poll(PATIENCE_S)
    consumer.close()
    assert message is not None
    return [(message.value() or b"").decode()]


def of_kcat(way: Way, topic: str, _: Path) -> list[str]:
    requirements.need("kcat")
    settings = [part for key, value in way.librdkafka().items() for part in ("-X", f"{key}={value}")]
    run(["kcat", "-P", "-t", topic, *settings], b"logged in\n")
    return run(["kcat", "-C", "-t", topic, "-o", "beginning", "-c", "1", "-q", *settings]).decode().splitlines()


class Held(AbstractTokenProvider, OtherTokenProvider):  # type: ignore[misc]
    """Has a token, for aiokafka (which waits for it) or kafka-python (which does not)."""

    def __init__(self, text: str, *, waits: bool) -> None:
        self._text = text
        self._waits = waits

    def token(self) -> Any:
        async def later() -> str:
            return self._text

        return later() if self._waits else self._text


def of_python(way: Way, *, waits: bool) -> dict[str, Any]:
    """What aiokafka and kafka-python have in common."""
    found: dict[str, Any] = {"bootstrap_servers": way.bootstrap, "security_protocol": way.protocol}
    if way.mechanism == "certificate":
        return found
    found["sasl_mechanism"] = way.mechanism
    if way.mechanism == "OAUTHBEARER":
        return {**found, "sasl_oauth_token_provider": Held(way.token, waits=waits)}
    return {**found, "sasl_plain_username": "alice", "sasl_plain_password": "secret"}


def of_kafka_python(way: Way, topic: str, _: Path) -> list[str]:
    settings = of_python(way, waits=False)
    if way.tls:
        settings["ssl_cafile"] = way.ca
    if way.mechanism == "certificate":
        settings |= {"ssl_certfile": way.certificate, "ssl_keyfile": way.certificate}
    producer = kafka.KafkaProducer(**settings)
    producer.send(topic, b"logged in").get(PATIENCE_S)
    producer.close()
    consumer = kafka.KafkaConsumer(auto_offset_reset="earliest", consumer_timeout_ms=int(PATIENCE_S * 1000), **settings)
    # Without a group, a subscription that races with the client's first metadata stays without partitions.
    consumer.assign([kafka.TopicPartition(topic, 0)])
    value: bytes = next(consumer).value
    consumer.close()
    return [value.decode()]


def of_aiokafka(way: Way, topic: str, _: Path) -> list[str]:
    async def both_ways() -> str:
        settings = of_python(way, waits=True)
        if way.tls:
            pair = {"certfile": way.certificate, "keyfile": way.certificate} if way.mechanism == "certificate" else {}
            settings["ssl_context"] = create_ssl_context(cafile=way.ca, **pair)
        producer = aiokafka.AIOKafkaProducer(**settings)
        await producer.start()
        await producer.send_and_wait(topic, b"logged in")
        await producer.stop()
        consumer = aiokafka.AIOKafkaConsumer(topic, auto_offset_reset="earliest", **settings)
        await consumer.start()
        message = await asyncio.wait_for(consumer.getone(), PATIENCE_S)
        await consumer.stop()
        return (message.value or b"").decode()

    return [asyncio.run(both_ways())]


def of_another_language(name: str) -> Callable[[Way, str, Path], list[str]]:
    def log_in(way: Way, topic: str, directory: Path) -> list[str]:
        settings = way.java(directory) if name.startswith("java") else way.plain()
        file = directory / f"{topic}.properties"
        file.write_text("\n".join(f"{key}={value}" for key, value in settings.items()))
        read: list[str] = json.loads(foreign.run(name, way.bootstrap, topic, str(file)))["read"]
        return read

    return log_in


CLIENTS: dict[str, Callable[[Way, str, Path], list[str]]] = {
    "confluent-kafka": of_confluent,
    "kcat": of_kcat,
    "kafka-python": of_kafka_python,
    "aiokafka": of_aiokafka,
    **{
        name: of_another_language(name)
        for name in ("kafkajs", "platformatic", "franz-go", "kafka-go", "rskafka", "java-4.3.1", "java-4.4.0")
    },
}
# kcat gets tokens from a token endpoint only; rskafka is built without TLS.
CANNOT = {("kcat", "OAUTHBEARER"), *(("rskafka", mechanism) for mechanism in LISTENERS if mechanism != "PLAIN")}
# `make test` has the clients of Python, and `make test-all` one of each other language.
IN_PYTHON = {"confluent-kafka", "kafka-python", "aiokafka"}
ONLY_IN_PROVE = {*foreign.RARELY_NEEDED, "java-4.3.1", "platformatic", "kafka-go"}


def tier_mark(name: str) -> pytest.MarkDecorator:
    if name in ONLY_IN_PROVE:
        return pytest.mark.prove
    return pytest.mark.slow if name in IN_PYTHON else pytest.mark.external


@pytest.mark.essential
@pytest.mark.parametrize("name", [pytest.param(name, marks=tier_mark(name)) for name in CLIENTS])
def test_each_client_logs_in_with_every_mechanism_that_it_supports(
    name: str, ways: dict[str, Way], tmp_path: Path
) -> None:
    mine = [way for mechanism, way in ways.items() if (name, mechanism) not in CANNOT]
    with ThreadPoolExecutor(len(mine)) as pool:
        tries = {
            way.mechanism: pool.submit(CLIENTS[name], way, f"{way.mechanism}-{uuid.uuid4().hex[:8]}", tmp_path)
            for way in mine
        }
        read = {mechanism: future.result() for mechanism, future in tries.items()}
    assert read == {way.mechanism: ["logged in"] for way in mine}

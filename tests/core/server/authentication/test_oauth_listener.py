"""OAUTHBEARER at a listener: who gets in, for how long, and everything that must not."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.core.config.oauth_config import CALLBACK_HANDLER_KEY, JWKS_URL_KEY, UNSIGNED_HANDLER
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.jwks_server import KeyServer
from tests.support.security.sasl_logins import by_bearer, said
from tests.support.security.token_issuer import (
    AUDIENCE,
    ISSUER,
    REFUSED,
    claims,
    es256,
    key_set,
    rs256,
    rsa_entry,
    rsa_key,
    token,
)

SETTINGS = {
    "listeners": "SASL_PLAINTEXT://127.0.0.1:0,PLAIN://127.0.0.1:0",
    "listener.security.protocol.map": "PLAIN:SASL_PLAINTEXT",
    "sasl.enabled.mechanisms": "OAUTHBEARER",
    "sasl.oauthbearer.expected.audience": AUDIENCE,
    "sasl.oauthbearer.expected.issuer": ISSUER,
    f"listener.name.plain.oauthbearer.{CALLBACK_HANDLER_KEY}": UNSIGNED_HANDLER,
    "connection.failed.authentication.delay.ms": "10",
}


@pytest.fixture(scope="module")
def broker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[InProcessBroker]:
    directory = tmp_path_factory.mktemp("bearer")
    (directory / "keys.json").write_bytes(key_set())
    with InProcessBroker(directory / "data", {**SETTINGS, JWKS_URL_KEY: (directory / "keys.json").as_uri()}) as started:
        yield started
        assert started.errors == []


def now_s() -> int:
    return int(time.time())


def test_our_own_clients_log_in_with_a_token(broker: InProcessBroker) -> None:
    settings = {"security.protocol": "sasl_plaintext", "sasl.mechanism": "OAUTHBEARER"}
    server = f"127.0.0.1:{broker.port}"
    good = Connection.build(server, "", "", {**settings, "sasl.password": token(claims(now_s()))})
    with BrokerPool(good) as brokers:
        assert list(brokers.nodes()) == [1]
    assert good.admin().list_topics(timeout=10).cluster_id  # librdkafka's login
    with pytest.raises(KafkaError):
        Connection.build(server, "", "", {**settings, "sasl.password": "no.to.ken"}).check()


def test_a_good_token_lets_in_for_as_long_as_it_lasts(broker: InProcessBroker) -> None:
    for signed in (token(claims(now_s())), token(claims(now_s()), {"alg": "ES256", "kid": "ec"}, es256)):
        with broker.connect() as wire:
            answer = by_bearer(wire, signed)
            assert (answer.error_code, answer.auth_bytes) == (0, b"")
            assert 3_500_000 < answer.session_lifetime_ms <= 3_600_000
            assert wire.call(MetadataRequest(topics=[]), MetadataResponse, 9).controller_id == 1


@pytest.mark.essential
@pytest.mark.parametrize("what", REFUSED)
def test_an_invalid_token_fails_the_login_and_is_not_logged(
    broker: InProcessBroker, what: str, caplog: pytest.LogCaptureFixture
) -> None:
    made = REFUSED[what](now_s())
    with broker.connect() as wire:
        answer = by_bearer(wire, made)
        assert (answer.error_code, answer.auth_bytes) == (0, b'{"status":"invalid_token"}')
        refused = said(wire, b"\x01")
        assert refused.error_code == ErrorCode.SASL_AUTHENTICATION_FAILED
        assert refused.error_message == '{"status":"invalid_token"}'
        assert wire.closed_by_broker()
    assert made.split(".")[1] not in caplog.text


def test_a_refused_token_opens_nothing(broker: InProcessBroker) -> None:
    with broker.connect() as wire:
        by_bearer(wire, REFUSED["over"](now_s()))
        wire.send(MetadataRequest(topics=[]), 9)
        assert wire.closed_by_broker()


def test_a_session_ends_with_its_token(broker: InProcessBroker) -> None:
    for lasts_s in (0.3, 3.0, 20.0):  # where the machine stalls, the shortest may be over before it comes
        with broker.connect() as wire:
            answer = by_bearer(wire, token(claims(now_s(), exp=time.time() + lasts_s)))
            if answer.auth_bytes:
                continue
            assert 0 < answer.session_lifetime_ms <= lasts_s * 1000
            assert wire.closed_by_broker(lasts_s + 0.1) is False  # only its next request finds out
            broker.turns()
            wire.send(MetadataRequest(topics=[]), 9)
            assert wire.closed_by_broker()
            return
    pytest.fail("no token got in")


def test_a_listener_with_the_unsigned_handler_accepts_unsigned_tokens(broker: InProcessBroker) -> None:
    plain = token(claims(now_s()), {"alg": "none", "kid": None}, lambda _: b"")
    broker_port = broker.port
    broker.port = broker.broker.endpoints[1].port
    try:
        with broker.connect() as wire:
            assert by_bearer(wire, plain).auth_bytes == b""
            assert wire.call(MetadataRequest(topics=[]), MetadataResponse, 9).controller_id == 1
    finally:
        broker.port = broker_port


def test_keys_come_from_a_server_and_may_change(tmp_path: Path) -> None:
    with KeyServer(tmp_path, key_set()) as server:
        trust = f'required ssl.truststore.location="{server.ca_path}" ssl.truststore.type="PEM";'
        jaas = f"org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule {trust}"
        asked = {JWKS_URL_KEY: server.url, "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config": jaas}
        with InProcessBroker(tmp_path / "data", {**SETTINGS, **asked}) as broker:
            with broker.connect() as wire:
                assert by_bearer(wire, token(claims(now_s()))).auth_bytes == b""
            server.keys = key_set(rsa_entry("new", rsa_key("enc")))
            signed = token(claims(now_s()), {"kid": "new"}, lambda data: rs256(data, rsa_key("enc")))
            with broker.connect() as wire:
                assert by_bearer(wire, signed).auth_bytes == b""
        assert server.asked == 2

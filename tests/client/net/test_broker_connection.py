"""One connection of our own: against a broker in this process, and against ends that misbehave."""

from __future__ import annotations

import socket
import struct
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.client.config import Connection
from moldau.client.errors import LoginFailed, TlsFailed, Unreachable, UnsupportedApi, raise_for_error
from moldau.client.net.broker_connection import BrokerConnection, try_login
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import CorruptData, ErrorCode, KafkaError
from moldau.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    ScramCredentialUpsertion,
)
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from moldau.security.sasl.scram import ScramMechanism, salted_password
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.certificates import OURS, authority, issued


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[str, int]]:
    with InProcessBroker(tmp_path_factory.mktemp("broker")) as broker:
        yield "127.0.0.1", broker.port


def login(mechanism: str, password: str = "secret") -> dict[str, str]:
    named = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": mechanism}
    return {**named, "sasl.username": "alice", "sasl.password": password}


def test_sasl_login_needs_the_right_password_and_an_enabled_mechanism(tmp_path: Path) -> None:
    settings = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256",
        "connection.failed.authentication.delay.ms": "0",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": 'PlainLoginModule required user_alice="secret";',
    }
    salted = salted_password(ScramMechanism.SCRAM_SHA_256, "secret", b"salt", 4096)
    user = ScramCredentialUpsertion("alice", ScramMechanism.SCRAM_SHA_256, 4096, b"salt", salted)
    with InProcessBroker(tmp_path, settings) as broker:

        def ask(mechanism: str, password: str = "secret") -> None:
            with BrokerPool(
                Connection.build(f"127.0.0.1:{broker.port}", "", "", login(mechanism, password))
            ) as brokers:
                made = brokers.any.ask(AlterUserScramCredentialsRequest([], [user]), AlterUserScramCredentialsResponse)
                assert [row.error_code for row in made.results] == [0]
                assert brokers.nodes()

        ask("PLAIN")
        ask("SCRAM-SHA-256")
        for mechanism in ("PLAIN", "SCRAM-SHA-256"):
            with pytest.raises(KafkaError) as refused:
                ask(mechanism, "wrong")
            assert refused.value.code is ErrorCode.SASL_AUTHENTICATION_FAILED
        with pytest.raises(LoginFailed, match=r"SCRAM-SHA-512 is not enabled .*enabled: PLAIN, SCRAM-SHA-256\)"):
            ask("SCRAM-SHA-512")


def test_a_login_fails_on_a_listener_without_sasl(address: tuple[str, int]) -> None:
    with pytest.raises(LoginFailed, match=r"PLAIN is not enabled on this listener \(enabled: none\)"):
        try_login(address, 30.0, login("PLAIN"))


def test_try_login_raises_only_for_a_certain_failure(address: tuple[str, int], tmp_path: Path) -> None:
    with pytest.raises(TlsFailed, match="does not speak TLS"):
        try_login(address, 30.0, {"security.protocol": "ssl"})
    # librdkafka may have more to say of these, or get in.
    try_login(address, 30.0, login("GSSAPI"))
    try_login(address, 30.0, {"security.protocol": "ssl", "ssl.keystore.location": "/keys.p12"})
    try_login(address, 30.0, {"security.protocol": "ssl", "ssl.ca.location": str(tmp_path / "no.pem")})


def test_an_untrusted_certificate_fails_the_handshake(tmp_path: Path) -> None:
    broker = issued("broker", "127.0.0.1")
    other = authority("someone else")
    keys = tmp_path / "keys.pem"
    trusted = tmp_path / "trusted.pem"
    keys.write_bytes(broker.key + broker.certificate)
    settings = {"listeners": "SSL://127.0.0.1:0", "ssl.keystore.type": "PEM", "ssl.keystore.location": str(keys)}
    with InProcessBroker(tmp_path / "data", settings) as running:
        there = ("127.0.0.1", running.port)
        # Of the certificates that a machine trusts, librdkafka may know more.
        try_login(there, 30.0, {"security.protocol": "ssl"})
        trusted.write_bytes(authority(OURS).certificate)
        try_login(there, 30.0, {"security.protocol": "ssl", "ssl.ca.location": str(trusted)})
        trusted.write_bytes(other.certificate)
        with pytest.raises(TlsFailed, match=r"TLS with 127\.0\.0\.1:\d+ failed: "):
            try_login(there, 30.0, {"security.protocol": "ssl", "ssl.ca.location": str(trusted)})


def test_a_nonzero_error_code_raises_a_kafka_error() -> None:
    raise_for_error(0)
    with pytest.raises(KafkaError, match="not now") as raised:
        raise_for_error(15, "not now")
    assert raised.value.code is ErrorCode.COORDINATOR_NOT_AVAILABLE


VERSIONS = struct.pack(">ihihhh", 1, 0, 1, 3, 0, 13)
NO_APIS = struct.pack(">ihi", 1, 0, 0)


@pytest.mark.parametrize(
    ("answers", "error"),
    [
        ([], Unreachable),
        ([NO_APIS], UnsupportedApi),
        ([struct.pack(">i", 7) + VERSIONS[4:]], CorruptData),
        ([VERSIONS, struct.pack(">ib", 2, 0) + b"\xff" * 9], CorruptData),
        ([VERSIONS, None], CorruptData),
    ],
)
def test_a_misbehaving_server_raises_the_matching_error(answers: list[bytes | None], error: type[Exception]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        thread = threading.Thread(target=_serve, args=(server, answers))
        thread.start()
        with pytest.raises(error), BrokerConnection(server.getsockname(), "test", 30.0) as link:
            link.ask(MetadataRequest(topics=[]), MetadataResponse)
        thread.join()


def _serve(server: socket.socket, answers: list[bytes | None]) -> None:
    end, _ = server.accept()
    with end:
        for answer in answers:
            end.recv(65536)
            end.sendall(struct.pack(">i", -1) if answer is None else struct.pack(">i", len(answer)) + answer)
        end.recv(65536)

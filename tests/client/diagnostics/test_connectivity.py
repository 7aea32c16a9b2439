"""Why a cluster does not serve us: real brokers with one trouble each."""

from __future__ import annotations

import re
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from moldau.client.admin.log_dirs import LogDirDescription
from moldau.client.config import Connection
from moldau.client.diagnostics.connectivity import (
    check_advertised_addresses,
    check_log_dirs,
    connect,
    find_cause,
    find_lasting_cause,
)
from moldau.client.errors import (
    AdvertisedUnreachable,
    AdvertisedUntrusted,
    LogDirUnwritable,
    NoQuorum,
    NotListening,
    ResponseTimeout,
    ServerUnresponsive,
)
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.testing.full_disk import FullDisk
from tests.support.brokers.in_process import InProcessBroker
from tests.support.brokers.ports import refusing_port
from tests.support.security.certificates import Site


def to(port: int, **settings: str) -> Connection:
    return Connection.build(
        f"127.0.0.1:{port}", "", "", {key.replace("_", "."): text for key, text in settings.items()}
    )


def test_a_healthy_cluster_has_no_cause(tmp_path: Path) -> None:
    with InProcessBroker(tmp_path) as broker:
        assert find_cause(to(broker.port)) is None
        assert find_lasting_cause(to(broker.port)) is None


def test_a_closed_port_is_a_cause_but_not_a_lasting_one() -> None:
    with refusing_port() as port:
        assert isinstance(find_cause(to(port)), NotListening)
        assert find_lasting_cause(to(port)) is None  # a broker may be starting again


def test_a_silent_server_is_found_as_the_cause(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        Connection, "first_connection_error", None
    )  # not to be called: it would only wait as long again
    with socket.create_server(("127.0.0.1", 0)) as silent:
        connection = Connection.build(f"127.0.0.1:{silent.getsockname()[1]}", "", timeout_s=0.2)
        found = find_cause(connection)
    assert isinstance(found, ServerUnresponsive)
    assert "accepts connections but does not respond to requests" in str(found)


def test_a_wrong_password_is_found_as_the_cause(tmp_path: Path) -> None:
    jaas = 'PlainLoginModule required user_alice="secret";'
    settings = {
        "listeners": "SASL_PLAINTEXT://127.0.0.1:0",
        "sasl.enabled.mechanisms": "PLAIN",
        "connection.failed.authentication.delay.ms": "0",
        "listener.name.sasl_plaintext.plain.sasl.jaas.config": jaas,
    }
    login = {"security_protocol": "SASL_PLAINTEXT", "sasl_mechanism": "PLAIN", "sasl_username": "alice"}
    with InProcessBroker(tmp_path, settings) as broker:
        found = find_cause(to(broker.port, **login, sasl_password="wrong"))
        assert isinstance(found, KafkaError)
        assert found.code is ErrorCode.SASL_AUTHENTICATION_FAILED
        assert find_cause(to(broker.port, **login, sasl_password="secret")) is None


@pytest.fixture
def misadvertised(tmp_path: Path) -> Iterator[Connection]:
    with refusing_port() as port:
        settings = {"listeners": "PLAINTEXT://127.0.0.1:0", "advertised.listeners": f"PLAINTEXT://127.0.0.1:{port}"}
        with InProcessBroker(tmp_path, settings) as broker:
            yield to(broker.port)


def test_an_unreachable_advertised_address_is_a_lasting_cause(misadvertised: Connection) -> None:
    for found in (find_cause(misadvertised), find_lasting_cause(misadvertised)):
        assert isinstance(found, AdvertisedUnreachable)
        assert re.search(r"advertises 127.0.0.1:\d+ \(advertised.listeners\): connection refused", str(found))


@pytest.mark.slow
def test_a_certificate_without_the_advertised_address_is_found_as_the_cause(tmp_path: Path) -> None:
    site = Site(tmp_path / "certs", hosts=["localhost"])
    tls = {"security.protocol": "SSL", "ssl.ca.location": site.ca}
    with InProcessBroker(tmp_path / "data", site.settings()) as broker:
        connection = Connection.build(f"localhost:{broker.port}", "", "", tls)
        for found in (find_cause(connection), find_lasting_cause(connection)):
            assert isinstance(found, AdvertisedUntrusted)
            assert f"advertises 127.0.0.1:{broker.port} (advertised.listeners): TLS with" in str(found)
            assert "IP address mismatch" in str(found)
        unchecked = {**tls, "ssl.endpoint.identification.algorithm": "none"}
        assert find_lasting_cause(Connection.build(f"localhost:{broker.port}", "", "", unchecked)) is None


def test_the_first_broker_that_cannot_be_reached_is_named() -> None:
    nodes = {3: ("c", 3), 1: ("a", 1), 2: ("b", 2)}
    found = check_advertised_addresses(to(1), nodes, lambda host, _port, _timeout_s: "" if host == "a" else "no way")
    assert "broker 2 advertises b:2 (advertised.listeners): no way" in str(found)
    assert check_advertised_addresses(to(1), nodes, lambda *_: "") is None


def test_connect_says_why_no_connection_opens() -> None:
    assert connect("0.0.0.0", 1, 1.0) == "clients cannot connect to a wildcard address"
    with refusing_port() as port:
        assert connect("127.0.0.1", port, 1.0) == "connection refused"
    assert connect("no-such-host.invalid", 1, 1.0) == "the host name cannot be resolved"
    with socket.create_server(("127.0.0.1", 0)) as listener:
        assert connect("127.0.0.1", listener.getsockname()[1], 1.0) == ""


def test_a_full_disk_is_found_as_a_lasting_cause(tmp_path: Path) -> None:
    disk = FullDisk()
    with InProcessBroker(tmp_path, files=disk) as broker:
        disk.full = True
        for found in (find_cause(to(broker.port)), find_lasting_cause(to(broker.port))):
            assert isinstance(found, LogDirUnwritable)
            assert str(found) == f"the disk is full: 0 KiB are left for log directory {tmp_path} of broker 1"
        disk.full = False


def test_a_failed_log_directory_is_reported() -> None:
    well = LogDirDescription(
        broker=1, path="/a", error=0, partitions=1, bytes=10, total_bytes=1 << 40, usable_bytes=1 << 30
    )
    unknown = LogDirDescription(broker=1, path="/a", error=0, partitions=1, bytes=10, total_bytes=-1, usable_bytes=-1)
    assert check_log_dirs([well, unknown]) is None
    failed = check_log_dirs(
        [
            well,
            LogDirDescription(
                broker=2,
                path="/b",
                error=ErrorCode.KAFKA_STORAGE_ERROR,
                partitions=0,
                bytes=0,
                total_bytes=-1,
                usable_bytes=-1,
            ),
        ]
    )
    assert str(failed) == "log directory /b of broker 2 has failed: KAFKA_STORAGE_ERROR"


@pytest.mark.parametrize("error", [ResponseTimeout("in time"), KafkaError(ErrorCode.NOT_LEADER_OR_FOLLOWER)])
def test_without_a_quorum_no_address_is_blamed(
    misadvertised: Connection, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    def fail(_connection: Connection) -> None:
        raise error

    monkeypatch.setattr("moldau.client.diagnostics.connectivity.quorum", fail)
    assert isinstance(find_cause(misadvertised), NoQuorum)

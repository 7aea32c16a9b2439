"""Clients follow their certificate files. Whole programs: tests/interop/layers/test_replaced_ca.py."""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterator
from multiprocessing import Pipe
from pathlib import Path
from unittest.mock import patch

import pytest
from confluent_kafka import KafkaError

from moldau.client.config import Connection, follow_settings_file
from moldau.client.connect_rest import ConnectClient
from moldau.client.errors import LoginFailed, NotListening, TlsFailed
from moldau.client.net import tls_files
from moldau.client.net.tls_renewal import RenewedClient, TlsErrorLog, TlsWatch
from moldau.client.pipeline.parts import PartClient, PartUnreachable
from moldau.core.net.http_client import basic_authorization
from moldau.eventstore.logs.outages import is_outage
from moldau.serialization.settings import SerializerSettings
from moldau.streams.runtime.process_pool import ChildSpec, ParentLink
from moldau.worker.authentication import BrokerAuthenticator
from moldau.worker.certificate import ReloadingCertificate
from moldau.worker.listener import ListenerSecurity
from moldau.worker.rest import RestError, route
from moldau.worker.rest_server import RestServer
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.certificates import Site, authority, issued


def seconds() -> Iterator[float]:
    """A clock on which every check is due."""
    return itertools.count(0.0, 2.0)


def test_a_further_process_of_a_stream_program_follows_its_parents_settings_file(tmp_path: Path) -> None:
    login = tmp_path / "login.properties"

    def save(ca: str) -> Connection:
        login.write_text(f"ssl.truststore.certificates={' '.join(authority(ca).certificate.decode().splitlines())}")
        return Connection.build("host:1", "", login.read_text())

    connection = save("the first")
    follow_settings_file(str(login))
    spec = ChildSpec(connection, "", ListenerSecurity(), False, tls_files.inline_pem_files(connection.settings))
    current = save("the second")
    parent, child = Pipe()
    with parent, child, patch.dict(tls_files._origins, clear=True):  # as in a new process
        parent.send(spec)
        inherited = ParentLink(os.dup(child.fileno())).spec.connection
        assert tls_files.with_current_pem(inherited.settings) == current.settings


def test_only_usable_new_content_outdates_a_client(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    key = tmp_path / "tls.key"
    certificate = tmp_path / "tls.crt"
    old, new = issued("old"), issued("new")
    key.write_bytes(old.key)
    certificate.write_bytes(old.certificate)
    settings = {"security.protocol": "SSL", "ssl.key.location": str(key), "ssl.certificate.location": str(certificate)}
    watch = TlsWatch(settings, clock=seconds().__next__)
    os.utime(key, (1, 1))
    assert not watch.is_outdated()
    key.write_bytes(new.key)
    assert not watch.is_outdated()
    assert "the previous certificates stay in use" in caplog.text
    certificate.write_bytes(new.certificate)
    os.utime(certificate, (1, 1))
    assert watch.is_outdated()


def test_a_client_stays_until_its_successor_can_be_created(tmp_path: Path) -> None:
    site = Site(tmp_path)
    outcomes = iter(["first", None, "second"])

    def create() -> str:
        if client := next(outcomes):
            return client
        raise NotListening("the broker is down")

    clients = RenewedClient({"security.protocol": "ssl", "ssl.ca.location": site.ca}, create, seconds().__next__)
    assert clients.get() == "first"
    Site(tmp_path, authority("the next authority"))
    assert [clients.get() for _ in range(3)] == ["first", "second", "second"]


def test_failed_handshakes_of_librdkafka_are_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    report = Connection.build("host:1", "", "security.protocol=SSL")._settings({})["error_cb"]
    assert isinstance(report, TlsErrorLog)
    for code in (KafkaError._TRANSPORT, KafkaError._SSL, KafkaError._SSL):
        report(KafkaError(code, "certificate verify failed"))
    assert caplog.messages == ["TLS with the cluster failed: certificate verify failed"]


@pytest.fixture
def service(tmp_path: Path) -> Iterator[str]:
    routes = [route("GET", path, lambda _: []) for path in ("/subjects", "/connectors", "/status")]
    server = RestServer("127.0.0.1", 0, routes, tls=ReloadingCertificate(Site(tmp_path).broker).context)
    server.start()
    yield server.url
    server.close()


@pytest.mark.slow
@pytest.mark.parametrize("is_inline", [False, True])
def test_https_clients_trust_the_clusters_ca_and_its_successor(service: str, tmp_path: Path, is_inline: bool) -> None:
    ca = tmp_path / "ca.pem"
    login = tmp_path / "login.properties"

    def save_login() -> None:
        inline = f"ssl.truststore.certificates={' '.join(ca.read_text().splitlines())}"
        login.write_text(inline if is_inline else f"ssl.ca.location={ca}")

    save_login()
    follow_settings_file(str(login))
    settings = Connection.build("host:1", "", login.read_text()).settings
    (registry,) = SerializerSettings.parse({"schema.registry.url": service}, settings, {}).clients()
    connect = ConnectClient(service, settings)
    program = PartClient(service, settings, 30)

    def ask_all() -> None:
        with registry:  # closes its connection
            assert (registry.subjects(), connect.connectors(), program.get("/status")) == ([], [], [])

    ask_all()
    Site(tmp_path, authority("the next authority"))
    if is_inline:
        with pytest.raises(PartUnreachable, match="TLS failed"):
            program.get("/status")
    save_login()
    ask_all()
    ca.write_text("half written")
    login.write_text("")
    ask_all()


def test_a_server_that_cannot_verify_the_broker_does_not_blame_the_caller(tmp_path: Path) -> None:
    site = Site(tmp_path)
    stale = Site(tmp_path / "stale", authority("the previous authority"))
    with InProcessBroker(tmp_path / "data", site.settings()) as broker:
        settings = {"security.protocol": "SASL_SSL", "sasl.mechanism": "PLAIN", "ssl.ca.location": stale.ca}
        authenticator = BrokerAuthenticator(Connection.build(f"127.0.0.1:{broker.port}", "", overrides=settings))
        with pytest.raises(RestError, match=r"TLS with .* failed") as raised:
            authenticator.log_in(basic_authorization("alice", "secret"))
    assert raised.value.status == 503


def test_subscriptions_and_projections_wait_for_new_certificates_but_not_for_a_login() -> None:
    assert (is_outage(TlsFailed("untrusted")), is_outage(LoginFailed("no password"))) == (True, False)


def test_a_listener_follows_the_cas_of_its_clients(tmp_path: Path) -> None:
    site = Site(tmp_path)
    clients = Site(tmp_path / "clients")
    certificate = ReloadingCertificate(site.broker, client_ca=clients.ca)
    Site(tmp_path / "clients", authority("the next authority"))
    assert "the next authority" in str(certificate.context().get_ca_certs())

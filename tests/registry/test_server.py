"""A whole registry on a broker: started, used, started again."""

from __future__ import annotations

import socket
from dataclasses import replace
from pathlib import Path

import pytest

from moldau.client.config import Connection
from moldau.core.base.errors import ConfigError
from moldau.registry.server import RegistryServer, RegistrySettings, parse_listener
from moldau.serialization.registry_client import RegistryClient
from tests.support.security.certificates import Site, authority


def test_schemas_survive_a_restart(connection: Connection, request: pytest.FixtureRequest) -> None:
    settings = RegistrySettings(port=0, topic="kept", group="kept")
    for expected in (1, 2):
        registry = RegistryServer(connection, settings)
        registry.start()
        client = RegistryClient(registry.url)
        try:
            assert len(client.subjects()) == expected - 1
            assert client.register(f"s{expected}", f'{{"type":"int","x":{expected}}}') == expected
            assert registry.leadership.leads
            assert not registry.leadership.read_only
            assert not registry.asks_for_login
        finally:
            client.close()
            registry.close()
        # The next registry forwards to this port until it leads, so no other test's server may get it.
        reserved = socket.socket()
        request.addfinalizer(reserved.close)
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", int(client.url.rpartition(":")[2])))


@pytest.mark.slow
def test_registries_forward_writes_over_tls_and_reload_certificates(connection: Connection, tmp_path: Path) -> None:
    """One of them sends on what it is asked to write. Renewed certificates hold from the next connection on."""
    site = Site(tmp_path)
    trusting = replace(connection, settings={**connection.settings, "ssl.ca.location": site.ca})
    settings = RegistrySettings(port=0, topic="secured", group="secured", certificate=site.broker)
    registries = [RegistryServer(trusting, settings) for _ in range(2)]
    try:
        for each in registries:
            each.start()
        for number, registry in enumerate(registries, start=1):
            with RegistryClient(registry.url, ca_file=site.ca, timeout_s=30.0) as client:
                assert client.register(f"s{number}", f'{{"type":"int","x":{number}}}') == number
        site = Site(tmp_path, authority("another"))
        with RegistryClient(registries[0].url, ca_file=site.ca) as client:
            assert client.subjects() == ["s1", "s2"]
    finally:
        for each in registries:
            each.close()


def test_listener_addresses_are_parsed_or_rejected() -> None:
    assert parse_listener("0.0.0.0:9") == ("0.0.0.0", 9)
    assert parse_listener("9") == ("127.0.0.1", 9)
    assert parse_listener("http://[::1]:9/") == ("::1", 9)
    assert parse_listener("https://a:9") == ("a", 9)
    assert parse_listener("localhost") == ("localhost", 8081)
    for text in ("", "a:x", "a:1/path", "a:99999"):
        with pytest.raises(ConfigError, match="is not HOST:PORT"):
            parse_listener(text)

"""The client of a schema registry, against routes that answer as registries do."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from typing import Any

import pytest

from moldau.core.base.errors import ConfigError
from moldau.serialization.registry_client import RegistryClient, RegistryRejected, RegistryUnreachable, SchemaReference
from moldau.worker.rest import RestRequest, RestResponse, route
from moldau.worker.rest_server import RestServer
from tests.support.brokers.ports import refusing_port


def refuse(status: int, code: int, message: str) -> RestResponse:
    return RestResponse({"error_code": code, "message": message}, status)


class Registry:
    """Answers what the tests ask for, and keeps what was asked."""

    def __init__(self) -> None:
        self.asked: list[tuple[str, dict[str, str], Any]] = []
        each = [
            ("GET", "/subjects", ["a/b-value"]),
            ("GET", "/subjects/{subject}/versions/{version}", self.version),
            ("POST", "/subjects/{subject}/versions", {"id": 7}),
            ("POST", "/compatibility/subjects/{subject}/versions", {"is_compatible": False, "messages": ["field x"]}),
            ("DELETE", "/subjects/{subject}", [1, 2]),
            ("DELETE", "/subjects/{subject}/versions/{version}", 2),
            ("GET", "/config/{subject}", refuse(404, 40408, "no level")),
            ("GET", "/config", {"compatibilityLevel": "BACKWARD"}),
            ("PUT", "/mode", {"mode": "READONLY"}),
            ("GET", "/contexts", RestResponse(b"<html>", content_type="text/html")),
        ]
        self.listener = RestServer("127.0.0.1", 0, [route(*one[:2], self.answer(one[2])) for one in each])

    def answer(self, found: Any) -> Any:
        def handle(request: RestRequest) -> Any:
            body = request.json() if request.body else None
            self.asked.append((request.path.get("subject", ""), dict(request.query), body))
            return found(request) if callable(found) else found

        return handle

    def version(self, request: RestRequest) -> Any:
        if request.path["version"] == "9":
            return refuse(404, 40402, "Version 9 not found.")
        references = [{"name": "other.json", "subject": "other", "version": 1}]
        return {"id": 3, "version": 2, "subject": "s", "schemaType": "JSON", "schema": "{}", "references": references}


@pytest.fixture
def registry() -> Iterator[Registry]:
    found = Registry()
    found.listener.start()
    yield found
    found.listener.close()


@pytest.fixture
def client(registry: Registry) -> Iterator[RegistryClient]:
    found = RegistryClient(registry.listener.address)
    yield found
    found.close()


def test_calls_send_the_expected_requests_and_parse_the_responses(registry: Registry, client: RegistryClient) -> None:
    assert client.subjects(deleted=True) == ["a/b-value"]
    found = client.version("a/b-value")
    assert (found.id, found.kind, found.version, found.text) == (3, "JSON", 2, "{}")
    assert found.references == (SchemaReference("other.json", "other", 1),)
    assert client.register("s", "{}", "JSON", found.references, normalize=True) == 7
    assert client.check("s", '"int"') == ["field x"]
    assert client.delete("s") == [1, 2]
    assert client.delete("s", 2, permanent=True) == [2]
    client.set_mode("READONLY", force=True)
    body = {"schema": "{}", "schemaType": "JSON", "references": [found.references[0].fields()]}
    assert registry.asked == [
        ("", {"deleted": "true"}, None),
        ("a/b-value", {}, None),
        ("s", {"normalize": "true"}, body),
        ("s", {"verbose": "true"}, {"schema": '"int"'}),
        ("s", {}, None),
        ("s", {"permanent": "true"}, None),
        ("", {"force": "true"}, {"mode": "READONLY"}),
    ]


def test_levels_are_read_globally_and_per_subject(client: RegistryClient) -> None:
    assert client.level() == "BACKWARD"
    assert client.level("s", inherited=False) is None
    with pytest.raises(RegistryRejected, match="no level"):
        client.level("s")


def test_refusals_carry_the_registrys_code(client: RegistryClient) -> None:
    with pytest.raises(RegistryRejected, match="Version 9 not found") as refused:
        client.version("s", 9)
    assert (refused.value.status, refused.value.code) == (404, 40402)


def test_a_server_that_is_not_a_registry_raises_unreachable(client: RegistryClient) -> None:
    with pytest.raises(RegistryUnreachable, match="is not a schema registry"):
        client.request("GET", "/contexts")
    with refusing_port() as port, pytest.raises(RegistryUnreachable, match=f" at http://127.0.0.1:{port}: Conn"):
        RegistryClient(f"127.0.0.1:{port}").subjects()


def test_a_server_that_does_not_speak_http_raises_unreachable() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:

        def answer() -> None:
            connection, _ = server.accept()
            connection.recv(1000)
            connection.sendall(b"SSH-2.0-x\r\n")
            connection.close()

        thread = threading.Thread(target=answer)
        thread.start()
        with pytest.raises(RegistryUnreachable, match="does not speak HTTP"):
            RegistryClient(f"127.0.0.1:{server.getsockname()[1]}").subjects()
        thread.join()


def test_a_login_in_the_address_is_sent_and_not_shown() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        seen = []

        def answer() -> None:
            connection, _ = server.accept()
            seen.append(connection.recv(10_000))
            connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n[]")
            connection.close()

        thread = threading.Thread(target=answer)
        thread.start()
        client = RegistryClient(f"http://ann:p%40ss@127.0.0.1:{server.getsockname()[1]}/registry/")
        assert client.subjects() == []
        thread.join()
        client.close()
    assert b"GET /registry/subjects HTTP" in seen[0]
    assert b"Authorization: Basic YW5uOnBAc3M=" in seen[0]
    assert "ann" not in client.url


@pytest.mark.parametrize("url", ["", "ftp://x", "http://", "http://x:port", "http://x?y=1", "http://[::1"])
def test_an_invalid_registry_url_is_rejected(url: str) -> None:
    with pytest.raises(ConfigError, match="the registry's address"):
        RegistryClient(url)


def test_a_token_with_control_characters_is_rejected() -> None:
    with pytest.raises(ConfigError, match="control characters"):
        RegistryClient("http://x", token="a\r\nX: y")

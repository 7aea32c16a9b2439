"""What a client makes of a worker's answers. `tests/connect/runtime/api/test_rest_client.py` runs it against `moldau
connect`.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from moldau.client.connect_rest import ConnectClient, ConnectRejected, ConnectUnreachable, TaskStatus
from moldau.core.base.errors import ConfigError
from moldau.worker.rest import RestError, RestRequest, RestResponse, route
from moldau.worker.rest_server import RestServer

TRACE = "org.apache.kafka.connect.errors.ConnectException: <b>no</b>\n\tat java.lang.Thread.run"
STATUS = {
    "name": "a b/c",
    "connector": {"state": "RUNNING", "worker_id": "w:1", "version": "1"},
    "tasks": [
        {"id": 1, "state": "FAILED", "worker_id": "w:1", "trace": TRACE},
        {"id": 0, "state": "RUNNING", "worker_id": "w:1"},
    ],
    "type": "sink",
}
INFO = {"name": "a b/c", "config": {"topics": "t"}, "tasks": [], "type": "sink"}


def refuse(_: RestRequest) -> Any:
    raise RestError(409, "Cannot complete request momentarily due to stale configuration")


@pytest.fixture
def client() -> Iterator[ConnectClient]:
    routes = [
        route("GET", "/base/connectors", lambda request: {"a b/c": {"status": STATUS, "info": INFO}}),
        route("GET", "/base/connectors/{name}", lambda request: INFO if request.path["name"] == "a b/c" else None),
        route("GET", "/base/connectors/{name}/status", lambda _: STATUS),
        route("PUT", "/base/connectors/{name}/pause", lambda _: RestResponse(status=202)),
        route("PUT", "/base/connectors/{name}/resume", refuse),
        route("GET", "/base/connector-plugins", lambda _: RestResponse(b"<html>", 502, "text/html")),
    ]
    listener = RestServer("127.0.0.1", 0, routes)
    listener.start()
    yield ConnectClient(f"http://user:pass%20word@{listener.address}/base/")
    listener.close()


def test_the_status_has_the_tasks_and_config_of_a_connector(client: ConnectClient) -> None:
    (found,) = client.connectors()
    assert found == client.connector("a b/c")
    assert (found.kind, found.failed, found.config) == ("sink", 1, {"topics": "t"})
    assert found.tasks == (TaskStatus(0, "RUNNING", "w:1"), TaskStatus(1, "FAILED", "w:1", TRACE))


def test_an_empty_response_succeeds_and_an_error_status_is_raised(client: ConnectClient) -> None:
    client.pause("a b/c")
    with pytest.raises(ConnectRejected, match="momentarily") as refused:
        client.resume("a b/c")
    assert refused.value.status == 409


def test_a_server_that_is_not_a_worker_raises_unreachable(client: ConnectClient) -> None:
    with pytest.raises(ConnectUnreachable, match="not a Connect worker: HTTP 502"):
        client.plugins()
    with pytest.raises(ConnectUnreachable, match=r"reach Connect at http://127\.0\.0\.1:1: Connection refused"):
        ConnectClient("127.0.0.1:1").connectors()


@pytest.mark.parametrize("url", ["ftp://a", "http://", "http://a:b", "http://a/?x=1"])
def test_an_invalid_worker_url_is_rejected(url: str) -> None:
    with pytest.raises(ConfigError, match="address of Connect"):
        ConnectClient(url)


def test_the_login_is_not_shown() -> None:
    assert ConnectClient("https://u:secret@host/path").url == "https://host:443/path"

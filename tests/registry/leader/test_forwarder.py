"""A request arrives at the leader as it was sent."""

from __future__ import annotations

import pytest

from moldau.registry.errors import RegistryError
from moldau.registry.leader.forwarder import FORWARDED, NOT_LEADING, OFFSET, LeaderForwarder
from moldau.worker.rest import RestRequest, RestResponse, route
from moldau.worker.rest_server import RestServer
from tests.support.brokers.ports import refusing_port

HEADERS = {"Authorization": "Basic x", "Accept": "a/b", "Cookie": "c"}
REQUEST = RestRequest(
    path={}, query={}, body=b"{}", query_pairs=(), headers=HEADERS, method="POST", target="/subjects/a%2Fb?x=1"
)


def test_a_request_is_forwarded_with_its_login_and_without_cookies() -> None:
    seen: list[RestRequest] = []

    def answer(request: RestRequest) -> RestResponse:
        seen.append(request)
        return RestResponse({"id": 1}, 201, "a/b", {OFFSET: "17"})

    listener = RestServer("127.0.0.1", 0, [route("POST", "/subjects/{subject}", answer)], keep_alive=True)
    listener.start()
    forwarder = LeaderForwarder()
    found = forwarder.forward(f"http://{listener.address}", REQUEST)
    forwarder.close()
    listener.close()
    assert found is not None
    reply, offset = found
    assert (reply.status, reply.body, reply.content_type, offset) == (201, b'{"id":1}', "a/b", 17)
    assert (seen[0].target, seen[0].body, seen[0].headers["Authorization"]) == (REQUEST.target, b"{}", "Basic x")
    assert seen[0].headers[FORWARDED] == "true"
    assert "Cookie" not in seen[0].headers


def test_an_unreachable_or_former_leader_gives_no_response() -> None:
    forwarder = LeaderForwarder()
    with refusing_port() as port:
        assert forwarder.forward(f"http://127.0.0.1:{port}", REQUEST) is None
    away = RestResponse({}, 500, headers={NOT_LEADING: "true"})
    listener = RestServer("127.0.0.1", 0, [route("POST", "/subjects/{subject}", lambda _: away)])
    listener.start()
    assert forwarder.forward(f"http://{listener.address}", REQUEST) is None
    listener.close()
    forwarder.close()


def test_a_request_whose_leader_breaks_off_is_an_error_and_not_resent(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody knows what became of the request, so it is not sent again."""
    import socket
    import threading

    with socket.create_server(("127.0.0.1", 0)) as server:

        def answer() -> None:
            connection, _ = server.accept()
            connection.recv(10_000)
            connection.close()

        thread = threading.Thread(target=answer)
        thread.start()
        with pytest.raises(RegistryError, match="Forwarding to the leader failed") as refused:
            LeaderForwarder().forward(f"http://127.0.0.1:{server.getsockname()[1]}", REQUEST)
        thread.join()
    assert refused.value.code == 50003

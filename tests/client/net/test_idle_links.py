"""A connection is reused only if it is idle, open, recent, and has the same login."""

from __future__ import annotations

import socket
from contextlib import closing
from types import SimpleNamespace

import pytest

from moldau.client.config import Connection
from moldau.client.net import broker_connection
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.idle_links import IdleLinks
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest
from tests.support.waiting import readable


@pytest.mark.parametrize("event", ["none", "request in flight", "closed", "old", "session ends", "other user"])
def test_a_connection_is_reused_unless_something_has_happened(event: str, monkeypatch) -> None:
    clock = SimpleNamespace(monotonic=lambda: 0)
    login = SimpleNamespace(session_lifetime_ms=10_000 if event == "session ends" else 0)
    monkeypatch.setattr(broker_connection, "time", clock)
    monkeypatch.setattr(BrokerConnection, "_run", lambda *_: login)
    settings = {"security.protocol": "sasl_plaintext", "sasl.mechanism": "PLAIN", "sasl.password": "secret"}
    with socket.create_server(("127.0.0.1", 0)) as server, closing(IdleLinks()) as idle_links:
        address = server.getsockname()
        connection = Connection("", settings | {"sasl.username": "ann"}, idle_links=idle_links)
        first = connection.open_link(address)
        if event == "request in flight":
            first.send(ApiVersionsRequest(), 0)
        connection.release_link(address, first)
        if event == "closed":
            server.accept()[0].close()
            readable([first], 30)
        if event == "other user":
            connection = connection.with_settings({"sasl.username": "bob"})
        clock.monotonic = lambda: 60 if event == "old" else 9
        with connection.open_link(address) as second:
            assert (second is first) == (event == "none")

"""Processes ask each other by the addresses that their group knows, and say what to do where that is not possible."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any
from unittest.mock import Mock

import pytest

from moldau.client.errors import Unreachable
from moldau.client.model import MemberDescription
from moldau.core.net.http_client import HttpClient, HttpFailure
from moldau.streams.runtime.queries.peers import (
    QueryPeers,
    QueryResponse,
    advertised_address,
    client_id_with_address,
    local_query_path,
)
from moldau.worker.rest import RestError, RestRequest, route
from moldau.worker.rest_server import RestServer

TOPIC = "app-t-repartition"


class Process:
    """Another process of the program, that has partition 1."""

    def __init__(self) -> None:
        self.answer: Callable[[RestRequest], Any] = lambda request: QueryResponse(
            "b", [1], [0], 0, [dict(request.query)]
        )
        self.listener = RestServer("127.0.0.1", 0, [route("GET", "/shares/{name}", lambda asked: self.answer(asked))])
        self.client_id = client_id_with_address("me@home", self.listener.address)
        self.groups = 0

    def members(self) -> list[MemberDescription]:
        self.groups += 1
        return [
            MemberDescription("a", "moldau@", "/127.0.0.1", None, ((TOPIC, 0),)),
            MemberDescription("b", self.client_id, "/127.0.0.1", None, ((TOPIC, 1),)),
        ]


@pytest.fixture
def process() -> Iterator[Process]:
    found = Process()
    found.listener.start()
    yield found
    found.listener.close()


def test_only_owners_of_a_partition_are_queried(process: Process) -> None:
    peers = QueryPeers(process.members, lambda: "a")
    path = local_query_path("a table/1", {"key": "ü&x"})
    assert peers.shares(TOPIC, [0, 1], path) == [QueryResponse("b", [1], [0], 0, [{"key": "ü&x"}])]
    assert peers.shares(TOPIC, [0, 2], path) == []
    assert peers.shares("other", [1], path) == []
    assert process.groups == 1  # a burst of queries asks the cluster once


def test_an_unreachable_peer_gives_503_with_a_reason(process: Process) -> None:
    def refused(own: str = "a") -> str:
        with pytest.raises(RestError) as caught:
            QueryPeers(process.members, lambda: own).shares(TOPIC, [0, 1], local_query_path("t", {}))
        assert caught.value.status == 503
        return str(caught.value)

    assert "serves no queries" in refused("b")  # a was started without a listener
    process.answer = lambda _: QueryResponse("c", [1], [0], 0, [])
    assert "another process listens there. Start each process with an address that the others reach" in refused()
    process.answer = lambda _: {"error": "none of ours"}
    assert "but the query to" in refused()
    process.listener.close()
    assert f"the query to {process.listener.address} failed" in refused()
    process.client_id = "moldau"  # nothing is announced
    assert "serves no queries" in refused()
    process.client_id = "moldau@host:port"
    assert "is not HOST:PORT" in refused()


def test_a_client_error_of_a_peer_is_passed_on(process: Process) -> None:
    def refuse(_: RestRequest) -> Any:
        raise RestError(400, "no column 'm'")

    process.answer = refuse
    with pytest.raises(RestError, match=r"^no column 'm'$") as caught:
        QueryPeers(process.members, lambda: "a").shares(TOPIC, [1], local_query_path("t", {"by": "m"}))
    assert caught.value.status == 400


def test_an_unreachable_cluster_fails_peer_discovery() -> None:
    def members() -> list[MemberDescription]:
        raise Unreachable("no broker answers")

    with pytest.raises(RestError, match="cannot discover the program's other processes: no broker answers"):
        QueryPeers(members, lambda: "a").shares(TOPIC, [1], "/")


def test_a_listener_on_all_interfaces_is_reached_by_name() -> None:
    assert advertised_address("0.0.0.0:8084") == advertised_address("[::]:8084") == f"{socket.gethostname()}:8084"
    assert advertised_address("127.0.0.1:8084") == "127.0.0.1:8084"


def test_a_stopping_peer_is_reported_as_a_rebalance(process: Process) -> None:
    def moving(_: RestRequest) -> Any:
        raise RestError(503, "partitions of t are being rebalanced")

    for process.answer in (moving, lambda _: QueryResponse("", [1], [0], 0, [])):
        with pytest.raises(RestError, match=r"but is in a rebalance; retry in a moment$"):
            QueryPeers(process.members, lambda: "a").shares(TOPIC, [1], "/shares/t")


def test_a_silent_peer_is_not_blamed_on_its_address(process: Process, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HttpClient, "request", Mock(side_effect=HttpFailure("timed out")))
    with pytest.raises(RestError, match=r"timed out\. It may be stopping, frozen or overloaded: retry in a moment$"):
        QueryPeers(process.members, lambda: "a").shares(TOPIC, [1], "/shares/t")


def test_owners_are_remembered_while_a_broker_omits_the_assignments(
    process: Process, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("moldau.streams.runtime.queries.peers._KNOWN_S", -1.0)
    stable = process.members()
    descriptions = [stable, [replace(member, assignment=()) for member in stable], stable[:1]]
    peers = QueryPeers(lambda: descriptions.pop(0), lambda: "a")
    assert [len(peers.shares(TOPIC, [1], "/shares/t")) for _ in range(3)] == [1, 1, 0]

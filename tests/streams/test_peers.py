"""Processes ask each other by the addresses that their group knows, and say what to do where that is not possible."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from moldau.client.errors import Unreachable
from moldau.client.model import Member
from moldau.streams.peers import Peers, Share, announced, reachable, share_path
from moldau.worker.http import Refused, Request, route
from moldau.worker.http_server import HttpListener

TOPIC = "app-t-repartition"


class Process:
    """Another process of the program, that has partition 1."""

    def __init__(self) -> None:
        self.answer: Callable[[Request], Any] = lambda request: Share("b", [1], [0], 0, [dict(request.query)])
        self.listener = HttpListener("127.0.0.1", 0, [route("GET", "/shares/{name}", lambda asked: self.answer(asked))])
        self.client_id = announced("me@home", self.listener.address)
        self.groups = 0

    def members(self) -> list[Member]:
        self.groups += 1
        return [
            Member("a", "moldau@", "/127.0.0.1", None, ((TOPIC, 0),)),
            Member("b", self.client_id, "/127.0.0.1", None, ((TOPIC, 1),)),
        ]


@pytest.fixture
def process() -> Iterator[Process]:
    found = Process()
    found.listener.start()
    yield found
    found.listener.close()


def test_only_who_has_a_partition_is_asked(process: Process) -> None:
    peers = Peers(process.members, lambda: "a")
    path = share_path("a table/1", {"key": "ü&x"})
    assert peers.shares(TOPIC, [0, 1], path) == [Share("b", [1], [0], 0, [{"key": "ü&x"}])]
    assert peers.shares(TOPIC, [0, 2], path) == []
    assert peers.shares("other", [1], path) == []
    assert process.groups == 1  # a burst of queries asks the cluster once


def test_who_cannot_be_asked_is_named(process: Process) -> None:
    def refused(own: str = "a") -> str:
        with pytest.raises(Refused) as caught:
            Peers(process.members, lambda: own).shares(TOPIC, [0, 1], share_path("t", {}))
        assert caught.value.status == 503
        return str(caught.value)

    assert "answers no queries" in refused("b")  # a was started without a listener
    process.answer = lambda _: Share("c", [1], [0], 0, [])
    assert "another process answers there. Start each process with an address that the others reach" in refused()
    process.answer = lambda _: {"error": "none of ours"}
    assert "cannot be asked" in refused()
    process.listener.close()
    assert f"{process.listener.address} cannot be asked" in refused()
    process.client_id = "moldau"  # nothing is announced
    assert "answers no queries" in refused()
    process.client_id = "moldau@host:port"
    assert "is not HOST:PORT" in refused()


def test_a_wrong_question_stays_one(process: Process) -> None:
    def refuse(_: Request) -> Any:
        raise Refused(400, "no column 'm'")

    process.answer = refuse
    with pytest.raises(Refused, match=r"^no column 'm'$") as caught:
        Peers(process.members, lambda: "a").shares(TOPIC, [1], share_path("t", {"by": "m"}))
    assert caught.value.status == 400


def test_a_cluster_that_is_away_is_said() -> None:
    def members() -> list[Member]:
        raise Unreachable("no broker answers")

    with pytest.raises(Refused, match="other processes are not known: no broker answers"):
        Peers(members, lambda: "a").shares(TOPIC, [1], "/")


def test_a_listener_on_all_interfaces_is_reached_by_name() -> None:
    assert reachable("0.0.0.0:8084") == reachable("[::]:8084") == f"{socket.gethostname()}:8084"
    assert reachable("127.0.0.1:8084") == "127.0.0.1:8084"

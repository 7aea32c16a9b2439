"""Our own requests: against a broker in this process, and against ends that misbehave."""

from __future__ import annotations

import os
import socket
from collections.abc import Iterator

import pytest

from moldau.client.config import Connection
from moldau.client.errors import NotListening, ResponseTimeout, Unreachable
from moldau.client.net.broker_connection import BrokerConnection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.protocol.messages.metadata import MetadataRequest, MetadataResponse
from tests.support.brokers.in_process import InProcessBroker


@pytest.fixture(scope="module")
def connection(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Connection]:
    with InProcessBroker(tmp_path_factory.mktemp("broker")) as broker:
        yield Connection.build(f"127.0.0.1:1,127.0.0.1:{broker.port}", "")


def test_an_unreachable_broker_leaves_no_response_of_another_one_unread(connection: Connection) -> None:
    with BrokerPool(connection) as brokers:
        (node,) = brokers.nodes()
        requests = dict.fromkeys((node, node + 1), MetadataRequest(topics=[]))
        with pytest.raises(Unreachable):
            brokers.ask_nodes(requests, MetadataResponse, strict=True)
        assert list(brokers.ask_nodes(requests, MetadataResponse)) == [node]


def test_brokers_are_reached_by_bootstrap_and_by_id(connection: Connection) -> None:
    with BrokerPool(connection) as brokers:
        answer = brokers.any.ask(MetadataRequest(topics=[]), MetadataResponse)
        (node,) = brokers.nodes()
        assert answer.brokers[0].node_id == node
        assert brokers.node(node).versions()[3] == (0, 13)
        with pytest.raises(Unreachable, match="broker 99"):
            brokers.node(99)


def test_a_closed_port_raises_unreachable() -> None:
    with (
        BrokerPool(Connection.build("127.0.0.1:1", "")) as brokers,
        pytest.raises(Unreachable, match="no broker answers"),
    ):
        _ = brokers.any


def test_every_server_has_its_share_of_the_time(monkeypatch: pytest.MonkeyPatch) -> None:
    waits: list[float] = []

    def swallow(_address: tuple[str, int], timeout_s: float) -> None:
        waits.append(timeout_s)
        raise TimeoutError("timed out")

    monkeypatch.setattr(socket, "create_connection", swallow)
    with (
        BrokerPool(Connection.build("a:1,b:2,c:3,d:4", "", timeout_s=8.0)) as brokers,
        pytest.raises(NotListening, match=r"at a:1: timed out; .* at d:4: timed out"),
    ):
        _ = brokers.any
    assert waits == [2.0] * 4


def test_a_silent_server_is_skipped(connection: Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    probe = BrokerConnection.probe
    shares_s = []

    def impatient_probe(link: BrokerConnection, timeout_s: float) -> None:
        """Shorten only the wait for the silent server, so that a busy machine cannot make the broker seem silent."""
        shares_s.append(timeout_s)
        probe(link, 0.01 if link._socket.getpeername() == silent.getsockname() else timeout_s)

    monkeypatch.setattr(BrokerConnection, "probe", impatient_probe)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        here = f"127.0.0.1:{silent.getsockname()[1]}"
        working = connection.bootstrap.rpartition(",")[2]
        with BrokerPool(Connection.build(f"{here},{working}", "", timeout_s=180)) as brokers:
            assert brokers.nodes()
        assert shares_s == [90, 90]
        with (
            BrokerPool(Connection.build(f"{here},{here}", "", timeout_s=180)) as brokers,
            pytest.raises(ResponseTimeout),
        ):
            brokers.nodes()


def test_a_server_that_did_not_answer_is_asked_once(connection: Connection, monkeypatch: pytest.MonkeyPatch) -> None:
    dialled: list[tuple[str, int]] = []
    connect = socket.create_connection

    def counted(address: tuple[str, int], timeout_s: float) -> socket.socket:
        dialled.append(address)
        return connect(address, timeout_s)

    monkeypatch.setattr(socket, "create_connection", counted)
    with BrokerPool(connection) as brokers:
        assert brokers.any is brokers.any
    assert len(dialled) == 2


def test_a_link_that_broke_is_replaced(connection: Connection) -> None:
    with BrokerPool(connection) as brokers:
        (node,) = brokers.nodes()
        link = brokers.any
        with socket.socket(fileno=os.dup(link.fileno())) as same:
            same.shutdown(socket.SHUT_RDWR)
        with pytest.raises(Unreachable):
            link.ask(MetadataRequest(topics=[]), MetadataResponse)
        brokers.refresh()
        assert list(brokers.nodes()) == [node]
        assert brokers.node(node).versions()

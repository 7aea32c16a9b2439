"""Who is let in, what all connections share, who is ended."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from moldau.core.base.errors import StorageError
from moldau.core.base.file_descriptors import connection_fd_limit, reserved_for_connections
from moldau.core.config.broker_config import BrokerConfig
from moldau.core.config.quota_config import QuotaConfig
from moldau.core.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from moldau.core.server.network.connections import (
    CHECKED_PER_TICK_MIN,
    REJECTION_LOG_INTERVAL_MS,
    TICKS_PER_SWEEP,
    ConnectionManager,
)
from moldau.core.server.quotas.client_quotas import ClientQuotaManager
from tests.support.brokers.in_process import InProcessBroker
from tests.support.manual_clock import ManualClock
from tests.support.wire.connection import Wire

# -- over sockets


def start(directory: Path, loop: str, **settings: str) -> InProcessBroker:
    return InProcessBroker(directory, {key.replace("_", "."): text for key, text in settings.items()}, loop=loop)


@pytest.fixture
def open_wires() -> Iterator[Callable[..., Wire]]:
    wires: list[Wire] = []

    def connect(broker: InProcessBroker, source: str = "127.0.0.1") -> Wire:
        wire = Wire(broker.host, broker.port, source=source)
        wires.append(wire)
        return wire

    yield connect
    for wire in wires:
        wire.close()


def served(wire: Wire) -> bool:
    wire.call(ApiVersionsRequest("test", "1"), ApiVersionsResponse, 3)
    return True


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_connections_beyond_max_connections_are_closed(
    tmp_path: Path, loop: str, open_wires: Callable[..., Wire], caplog: pytest.LogCaptureFixture
) -> None:
    with start(tmp_path, loop, max_connections="2") as broker:
        first, second = open_wires(broker), open_wires(broker)
        assert served(first)
        assert served(second)
        for _ in range(3):
            assert open_wires(broker).closed_by_broker()
        assert broker.on_loop(lambda: broker.broker.listeners.clients.count) == 2
        first.close()
        while broker.on_loop(lambda: broker.broker.listeners.clients.count) == 2:
            pass
        assert served(open_wires(broker))
        assert served(second)
        assert broker.errors == []
    assert caplog.text.count("rejected a connection from 127.0.0.1 (2 are open)") == 1, "it does not flood the log"


@pytest.mark.skipif(not hasattr(socket, "TCP_CONGESTION"), reason="a choice of Linux and FreeBSD")
@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_a_loopback_listener_uses_congestion_control_without_pacing(tmp_path: Path, loop: str) -> None:
    with start(tmp_path, loop) as broker:
        (listener,) = broker.broker.listeners.clients._servers[0].sockets
        assert listener.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, 16).rstrip(b"\0") == b"reno"


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_connections_beyond_the_limit_of_one_address_are_closed(
    tmp_path: Path, loop: str, open_wires: Callable[..., Wire]
) -> None:
    with start(tmp_path, loop, max_connections_per_ip="1") as broker:
        assert served(open_wires(broker))
        assert open_wires(broker).closed_by_broker()
        other = open_wires(broker, "127.0.0.2")
        assert served(other)
        assert open_wires(broker, "127.0.0.2").closed_by_broker()
        other.close()
        while broker.on_loop(lambda: broker.broker.listeners.clients.count) == 2:
            pass
        assert served(open_wires(broker, "127.0.0.2"))


BOTH = {"listener_security_protocol_map": "ONE:PLAINTEXT,TWO:PLAINTEXT"}


def test_each_listener_serves_on_its_own_port(tmp_path: Path) -> None:
    with start(tmp_path, "auto", listeners="ONE://127.0.0.1:0,TWO://127.0.0.1:0", **BOTH) as broker:
        ports = [endpoint.port for endpoint in broker.broker.endpoints]
        assert len(set(ports)) == 2
        for port in ports:
            with Wire(broker.host, port) as wire:
                assert served(wire)


def test_the_ipv6_wildcard_also_accepts_ipv4(tmp_path: Path) -> None:
    """As with Apache Kafka, whose sockets serve both."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    with start(tmp_path, "auto", listeners=f"PLAINTEXT://[::]:{port}"), Wire("127.0.0.1", port) as wire:
        assert served(wire)


def test_an_unusable_listener_stops_the_start(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        broker = start(tmp_path, "auto", listeners=f"ONE://127.0.0.1:0,TWO://127.0.0.1:{port}", **BOTH)
        with pytest.raises(StorageError, match=f"cannot listen on TWO://127.0.0.1:{port}: another process"):
            broker.start()
    nameless = start(tmp_path, "auto", listeners="PLAINTEXT://\udcff:0")
    with pytest.raises(StorageError, match="cannot listen on"):
        nameless.start()


# -- by themselves


class Member:
    """A session as far as its connections know it."""

    def __init__(self, host: str = "h", held_bytes: int = 0, why: str = "") -> None:
        self.peer_host = host
        self.held_bytes = held_bytes
        self.why = why
        self.calls: list[str] = []
        self.has_unsent_responses = False
        self.connections: ConnectionManager

    def timeout_reason(self, now_ms: int) -> str:
        self.calls.append(f"asked at {now_ms}")
        return self.why

    def close(self) -> None:
        self.calls.append("closed")

    def quiesce(self) -> None:
        self.calls.append("quiesced")

    def drop(self) -> None:
        self.calls.append("dropped")
        self.connections.send_budget.give_back(self.held_bytes)
        self.held_bytes = 0


class Soon:
    """A loop of which only `call_soon` exists."""

    def __init__(self) -> None:
        self.calls: list[Callable[[], None]] = []

    def call_soon(self, call: Callable[[], None]) -> None:
        self.calls.append(call)

    def turn(self) -> None:
        calls = self.calls
        self.calls = []
        for call in calls:
            call()


def connections_of(*members: Member, **config: Any) -> tuple[ConnectionManager, Soon]:
    loop = Soon()
    services = SimpleNamespace(config=BrokerConfig(**config), clock=ManualClock(), loop=loop, quotas=None)
    connections = ConnectionManager(cast(Any, services), cast(Any, None), ClientQuotaManager(QuotaConfig()))
    for member in members:
        member.connections = connections
        assert connections.admit(cast(Any, member))
    return connections, loop


def test_hosts_are_counted_and_forgotten() -> None:
    members = [Member("a"), Member("a"), Member("b")]
    connections, _ = connections_of(*members)
    assert (connections.count, connections._by_host) == (3, {"a": 2, "b": 1})
    for member in members:
        connections.remove(cast(Any, member))
    assert (connections.count, connections._by_host) == (0, {})


def test_refusals_are_logged_now_and_then(caplog: pytest.LogCaptureFixture) -> None:
    connections, _ = connections_of(max_connections=0)
    for _ in range(3):
        assert not connections.admit(cast(Any, Member()))
    assert len(caplog.records) == 1
    connections.tick(REJECTION_LOG_INTERVAL_MS)
    assert not connections.admit(cast(Any, Member()))
    assert len(caplog.records) == 2


def test_the_last_descriptors_are_not_for_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("moldau.core.base.file_descriptors.soft_limit", lambda: 256)
    connections, _ = connections_of()
    last = connection_fd_limit(256) - 1
    reserved = reserved_for_connections(256)
    assert all(connections.admit(cast(Any, Member()), last + 1) for _ in range(reserved))
    assert connections.admit(cast(Any, Member()), last)
    assert not connections.admit(cast(Any, Member()), last + 1)
    assert (connections.count, connections.refused) == (reserved + 1, 1)


def test_a_tick_closes_overdue_connections() -> None:
    fine = Member()
    late = Member(why="it was silent")
    connections, _ = connections_of(fine, late)
    connections.tick(10)
    assert (fine.calls, late.calls) == (["asked at 10"], ["asked at 10", "closed"])
    assert connections.now_ms == 10
    connections.remove(cast(Any, late))
    connections.tick(20)
    assert (fine.calls[1:], late.calls[2:]) == (["asked at 20"], [])


def test_connections_are_checked_in_slices_across_ticks() -> None:
    members = [Member() for _ in range(CHECKED_PER_TICK_MIN * TICKS_PER_SWEEP * 2)]
    connections, _ = connections_of(*members)
    per_tick = len(members) // TICKS_PER_SWEEP
    connections.tick(1)
    assert sum(len(member.calls) for member in members) == per_tick
    gone = next(member for member in members if not member.calls)
    connections.remove(cast(Any, gone))
    for now_ms in range(2, 2 + TICKS_PER_SWEEP):
        connections.tick(now_ms)
    assert gone.calls == []
    assert min(len(member.calls) for member in members if member is not gone) == 1


def test_the_largest_holders_are_dropped_until_the_budget_is_kept() -> None:
    limit = BrokerConfig().send_budget_bytes
    members = [Member(held_bytes=size) for size in (limit // 2, limit, limit // 4, 0)]
    connections, loop = connections_of(*members)
    for member in members:
        connections.send_budget.charge(member.held_bytes)
    assert len(loop.calls) == 1, "relieved once a turn"
    loop.turn()
    assert [member.calls for member in members] == [[], ["dropped"], [], []]
    assert not connections.send_budget.exceeded
    connections.send_budget.charge(limit)
    assert len(loop.calls) == 1


def test_a_sweep_notices_an_exceeded_budget() -> None:
    member = Member()
    connections, loop = connections_of(member)
    member.held_bytes = connections.send_budget.used = connections.send_budget.limit + 1
    connections.tick(0)
    loop.turn()
    assert member.calls[-1] == "dropped"


def test_no_connection_is_closed_for_bytes_that_none_holds() -> None:
    member = Member()
    connections, loop = connections_of(member)
    connections.send_budget.charge(connections.send_budget.limit + 1)
    loop.turn()
    assert member.calls == []


def test_quiesce_and_close_reach_every_connection() -> None:
    members = [Member(), Member()]
    connections, _ = connections_of(*members)
    assert not connections.has_unsent_responses
    members[1].has_unsent_responses = True
    assert connections.has_unsent_responses
    connections.quiesce()
    connections.close()
    assert connections.quiescing
    assert [member.calls for member in members] == [["quiesced", "closed"]] * 2


def test_a_connection_that_arrives_during_the_stop_is_not_admitted() -> None:
    connections, _ = connections_of()
    assert connections.admit(Member())
    connections.close()
    assert not connections.admit(Member())


def test_connections_above_the_rate_are_delayed() -> None:
    slow, _ = connections_of(connections_per_second=1)
    assert [slow.connection_delay_ms() for _ in range(12)] == [0] * 10 + [1000, 2000]
    connections, _ = connections_of()
    assert [connections.connection_delay_ms() for _ in range(99)] == [0] * 99

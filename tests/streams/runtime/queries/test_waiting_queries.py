"""A query waits for a moving partition, and waiting queries leave room for the others."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import count as numbers
from threading import Event
from typing import Any
from unittest.mock import Mock

import pytest

from moldau.client.config import Connection
from moldau.client.model import MemberDescription
from moldau.core.protocol.partitioner import partition_of
from moldau.streams import App, TableUnavailable, TestDriver, count
from moldau.streams.runtime import process
from moldau.streams.runtime.config import StreamsConfig
from moldau.streams.runtime.queries import peers, table_views
from moldau.streams.runtime.queries.peers import WAITING_MAX, QueryPeers, QueryResponse
from moldau.streams.runtime.queries.table_views import WholeTableView
from moldau.worker.listener import ListenerSecurity
from moldau.worker.rest import RestRequest, route
from moldau.worker.rest_server import RestServer
from tests.streams.runtime.test_process import ask
from tests.support.waiting import wait_until

TOPIC = "test-counts-repartition"
KEYS = [next(f"k{n}" for n in numbers() if partition_of(f"k{n}".encode(), 3) == partition) for partition in range(3)]


class Peer:
    """Another process, which owns one partition. It responds only while `runs` is set."""

    def __init__(self, partition: int) -> None:
        self.runs = Event()
        self.runs.set()
        self.requests: list[RestRequest] = []
        self._partition = partition
        self.listener = RestServer("127.0.0.1", 0, [route("GET", "/shares/{name}", self._share)], requests_max=100)
        self.listener.start()
        client_id = f"moldau@{self.listener.address}"
        self.member = MemberDescription(f"m{partition}", client_id, "/127.0.0.1", None, ((TOPIC, partition),))

    def _share(self, request: RestRequest) -> QueryResponse:
        self.requests.append(request)
        self.runs.wait()
        return QueryResponse(self.member.id, [self._partition], [0], 0, [{"value": KEYS[self._partition], "n": 7}])

    def close(self) -> None:
        self.runs.set()
        self.listener.close()


class Clock:
    """Replaces the module `time`. Only `sleep` advances it."""

    def __init__(self) -> None:
        self.now_s = 0.0

    def monotonic(self) -> float:
        return self.now_s

    def sleep(self, seconds: float) -> None:
        self.now_s += seconds


@pytest.fixture
def engine() -> Any:
    """The engine of a process that owns only partition 0 of three."""
    app = App("test")
    app.stream("words", value=str).group_by("value").aggregate("counts", n=count())
    driver = TestDriver(app, partitions=3)
    driver.send("words", KEYS[0])
    for partition in (1, 2):
        driver._engine.close(TOPIC, partition)
    return driver._engine


@pytest.fixture
def others() -> Iterator[tuple[Peer, Peer]]:
    with closing(Peer(1)) as first, closing(Peer(2)) as second:
        yield first, second


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    for module in (peers, table_views):
        monkeypatch.setattr(module, "time", clock)
    return clock


def whole_view(engine: Any, members: Callable[[], list[MemberDescription]], wait_s: float) -> WholeTableView:
    query_peers = QueryPeers(members, lambda: "m0", wait_s=wait_s)
    return WholeTableView(lambda: engine, "counts", lambda: query_peers)


def test_a_query_waits_for_the_new_owner_and_reads_rows_only_before_and_after(
    engine: Any, others: tuple[Peer, Peer], clock: Clock
) -> None:
    staying, new = others
    view = whole_view(engine, lambda: [staying.member, *([new.member] if clock.now_s >= 0.3 else [])], wait_s=5)
    assert {row["value"] for row in view.rows()} == set(KEYS)
    assert 0.3 <= clock.now_s < 0.6, "the cached members must not delay the query"
    first, *between, last = (request.query["first"] for request in staying.requests)
    assert (first, set(between), last) == ("100", {"0"}, "100")


@pytest.mark.parametrize("wait_s", [0, 2])
def test_a_query_fails_when_its_wait_is_over(engine: Any, clock: Clock, wait_s: float) -> None:
    view = whole_view(engine, list, wait_s)
    assert view.get(KEYS[0]) == {"value": KEYS[0], "n": 1}
    assert clock.now_s == 0
    with pytest.raises(TableUnavailable, match=r"partitions \[1\] of counts are being rebalanced"):
        view.get(KEYS[1])
    assert clock.now_s == pytest.approx(wait_s)


def test_the_wait_is_a_setting() -> None:
    worker = Mock(connection=Connection("", {}), options=StreamsConfig(query_wait_ms=250))
    assert process._peers(worker, ListenerSecurity()).wait_s == 0.25


@pytest.mark.slow
def test_a_frozen_peer_holds_up_only_the_queries_of_its_partitions(
    engine: Any, others: tuple[Peer, Peer], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(peers, "_TIMEOUT_S", 60.0)
    frozen, healthy = others
    frozen.runs.clear()
    query_peers = QueryPeers(lambda: [frozen.member, healthy.member], lambda: "m0", wait_s=60)
    worker = Mock(engine=engine, plan=engine.plan)
    status = Mock(**{"route.return_value": route("GET", "/status", Mock())})
    with ExitStack() as stack:
        listener = process._listener(worker, "127.0.0.1:0", ListenerSecurity(), status, query_peers, Mock())
        stack.enter_context(closing(listener)).start()
        threads = stack.enter_context(ThreadPoolExecutor(3 * WAITING_MAX))
        stack.callback(frozen.runs.set)
        paths = [f"/tables/counts/{key}" for key in KEYS]
        queries = [threads.submit(ask, listener.url, paths[1]) for _ in range(2 * WAITING_MAX + 5)]
        # Some queries wait for the peer, as many wait for a new owner, and the others fail at once.
        wait_until(lambda: [query.result() for query in queries if query.done()] == [503] * 5)
        wait_until(lambda: len(frozen.requests) == WAITING_MAX)
        assert [ask(listener.url, paths[partition])["n"] for partition in (0, 2)] == [1, 7]
        assert ask(listener.url, "/health") == {"status": "healthy"}
        frozen.runs.set()
        assert [query.result() for query in queries].count({"value": KEYS[1], "n": 7}) == 2 * WAITING_MAX

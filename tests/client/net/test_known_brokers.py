"""A connection with one bootstrap server goes on through the other brokers that it has seen."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.errors import NotListening
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.net.known_brokers import KNOWN_MAX, MISSING_MAX_S, KnownBrokers
from moldau.client.net.leader_cache import LeaderCache
from tests.support.brokers.in_process import InProcessBroker


class Survivor(NamedTuple):
    connection: Connection  # its bootstrap server has stopped
    broker: InProcessBroker


@pytest.fixture
def survivor(tmp_path: Path) -> Iterator[Survivor]:
    with InProcessBroker(tmp_path / "second") as second:
        with InProcessBroker(tmp_path / "first") as first:
            connection = Connection.build(f"127.0.0.1:{first.port}", "")
            with BrokerPool(Connection.build(f"127.0.0.1:{second.port}", "")) as brokers:
                cluster_id = brokers.metadata().cluster_id
            addresses = [("127.0.0.1", first.port), ("127.0.0.1", second.port)]
            connection.known.learn(connection.bootstrap, cluster_id, addresses)
        yield Survivor(connection, second)


def test_every_client_of_a_copied_connection_falls_back_to_a_known_broker(survivor: Survivor) -> None:
    connection = replace(survivor.connection.with_settings({"client.id": "copy"}), timeout_s=30.0)
    with BrokerPool(connection) as brokers:
        assert [port for _, port in brokers.nodes().values()] == [survivor.broker.port]
    LeaderCache(connection).refresh([])
    assert Admin(connection).topics() == []


def test_brokers_are_not_used_for_other_bootstrap_servers(survivor: Survivor) -> None:
    other = survivor.connection.with_settings({"bootstrap.servers": f"PLAINTEXT://{survivor.connection.bootstrap}"})
    with pytest.raises(NotListening):
        other.check()


def test_a_consumer_learns_the_brokers_before_it_is_created(survivor: Survivor) -> None:
    connection = Connection.build(f"127.0.0.1:{survivor.broker.port}", "")
    connection.consumer({"group.id": "any"}).close()
    assert connection.known.is_fresh(connection.bootstrap)


def test_brokers_that_are_down_are_kept_up_to_a_limit() -> None:
    known = KnownBrokers()
    known.learn("a:1", "id", [("only", 1)])
    assert known.of("a:1") == []
    known.learn("a:1", "id", [("a", 1), ("::1", 2)])
    known.learn("a:1", "id", [("c", 3)])
    assert known.of("a:1") == ["c:3", "a:1", "[::1]:2"]
    known.learn("a:1", "id", [("d", port) for port in range(20)])
    assert len(known.of("a:1")) == KNOWN_MAX


def test_a_broker_that_stays_missing_is_forgotten() -> None:
    times_s = [0.0, 10 * MISSING_MAX_S, 11 * MISSING_MAX_S]
    known = KnownBrokers(iter(times_s).__next__)
    known.learn("a:1", "id", [("a", 1), ("b", 2), ("c", 3)])
    known.learn("a:1", "id", [("a", 1), ("b", 2)])
    assert known.of("a:1") == ["a:1", "b:2", "c:3"]
    known.learn("a:1", "id", [("a", 1), ("b", 2)])
    assert known.of("a:1") == ["a:1", "b:2"]


def test_the_brokers_of_two_clusters_are_never_mixed() -> None:
    known = KnownBrokers()
    known.learn("a:1", "blue", [("a", 1), ("b", 2)])
    known.learn("a:1", "green", [("c", 3), ("d", 4)])
    assert known.of("a:1") == ["c:3", "d:4"]

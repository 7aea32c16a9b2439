"""A reader follows partitions that share their leaders, while the leaders change."""

from __future__ import annotations

import asyncio
from contextlib import aclosing
from pathlib import Path

import pytest

from moldau.eventstore import Store
from tests.eventstore.projections.journal import Paid
from tests.support.brokers.threaded_broker import ThreadedCluster

pytestmark = pytest.mark.slow


def test_each_event_arrives_once_when_a_leader_stops(tmp_path: Path) -> None:
    async def case(cluster: ThreadedCluster) -> None:
        store = Store("shop", [Paid], bootstrap_servers=cluster.bootstrap, partitions=6, replication_factor=3)
        async with store, aclosing(store.subscribe()) as events:
            for number in range(40):
                if number == 20:
                    await asyncio.to_thread(cluster.nodes[max(cluster.nodes)].stop)
                await store.append(f"order-{number}", [Paid(number)], expected=0)
                assert (await anext(events)).event == Paid(number)

    with ThreadedCluster(tmp_path) as cluster:
        asyncio.run(case(cluster))

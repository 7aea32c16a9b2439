"""Topics of our own layers get three replicas where the cluster has the brokers, and never less than its default."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.eventstore import Store
from tests.support.apps.accounts import EVENTS
from tests.support.brokers.threaded_broker import ThreadedCluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("brokers", "default", "expected"), [(2, 1, 2), pytest.param(3, 1, 3, marks=pytest.mark.prove), (4, 4, 4)]
)
def test_our_topics_get_a_replication_factor_that_fits_the_cluster(
    tmp_path: Path, brokers: int, default: int, expected: int
) -> None:
    async def create_event_topic(bootstrap: str) -> None:
        async with Store("events", EVENTS, bootstrap_servers=bootstrap):
            pass

    with ThreadedCluster(tmp_path, {"default.replication.factor": str(default)}, nodes=brokers) as nodes:
        cluster = Admin(Connection.build(nodes.bootstrap, ""))
        wait_until(lambda: len(cluster.description().brokers) == brokers, "all brokers are known")
        cluster.create_replicated_topic("offsets", 1, -1, {})
        cluster.create_replicated_topic("chosen", 1, 1, {})
        asyncio.run(create_event_topic(nodes.bootstrap))
        found = {topic.name: topic.replication_factor for topic in cluster.new_topics(["offsets", "chosen", "events"])}
    assert found == {"offsets": expected, "chosen": 1, "events": expected}

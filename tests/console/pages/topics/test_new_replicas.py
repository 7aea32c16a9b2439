"""The topic pages during a reassignment."""

from __future__ import annotations

from dataclasses import replace

import pytest

from moldau.client.model import PartitionInfo, TopicDescription
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.reassignment.reassignments import PartitionReassignment
from moldau.console.monitoring import new_replicas
from moldau.console.pages.topics import listing
from tests.support.console.asgi_client import Web


def test_a_replica_that_is_being_added_to_a_running_broker_is_not_out_of_sync(
    web: Web, monkeypatch: pytest.MonkeyPatch
) -> None:
    web.post("/topics", {"name": "being-moved", "partitions": "2", "replicas": "1"})
    all_topics = listing.all_topics

    def during_moves(brokers: BrokerPool) -> dict[str, TopicDescription]:
        """Only broker 1 runs."""
        partitions = (PartitionInfo(0, 1, (2, 1), (2,)), PartitionInfo(1, 1, (1, 3), (1,)))
        return {"being-moved": replace(all_topics(brokers)["being-moved"], partitions=partitions)}

    moves = [
        PartitionReassignment("being-moved", 0, (2, 1), (1,), ()),
        PartitionReassignment("being-moved", 1, (1, 3), (3,), ()),
    ]
    monkeypatch.setattr(listing, "all_topics", during_moves)
    monkeypatch.setattr(new_replicas, "list_reassignments", lambda _: moves)
    web.post("/topics", {"name": "clears-the-cache", "partitions": "1", "replicas": "1"})
    assert "being-moved 1 under-replicated" in web.get("/topics").text
    page = web.get("/topics/being-moved/partitions").text
    assert "1 under-replicated" in page
    assert "1 being added" in page
    assert "3 out of sync" in page

"""Brokers, their disks and settings."""

from __future__ import annotations

from dataclasses import replace

import pytest

from moldau.client.model import BrokerNode, PartitionInfo, TopicDescription
from moldau.client.reassignment.reassignments import PartitionReassignment
from moldau.console.auth.cache import CachedValue
from moldau.console.auth.sessions import ClusterLogin
from moldau.console.monitoring import new_replicas
from moldau.console.monitoring.cluster_monitor import ClusterSnapshot, latest_snapshot
from moldau.console.pages import brokers
from tests.console.pages.conftest import Full


def test_the_page_lists_brokers_disks_and_controllers(full: Full) -> None:
    page = full.web.get("/brokers").text
    assert "Broker 1 running 127.0.0.1:" in page
    assert "Disks" in page
    assert "1 leader 0" in page


def test_a_setting_is_changed_and_taken_back(full: Full) -> None:
    given = {"id": "1", "name": "log.retention.ms", "value": "7200000"}
    assert "log.retention.ms was changed on broker 1." in full.web.post("/brokers/settings", given).text
    assert "7200000 changed at runtime" in full.web.get("/brokers/show?id=1&q=log.retention.ms").text
    full.web.post("/brokers/settings", {**given, "back": "1"})
    assert "7200000" not in full.web.get("/brokers/show?id=1&q=log.retention.ms").text


def test_an_unknown_broker_or_a_read_only_setting_is_rejected(full: Full) -> None:
    assert full.web.get("/brokers/show?id=7").status == 404
    assert full.web.get("/brokers/show?id=x").status == 400
    refused = full.web.post("/brokers/settings", {"id": "1", "name": "log.dirs", "value": "/x"})
    assert refused.status == 400


def test_a_replica_that_is_being_added_is_out_of_sync_only_if_its_broker_is_down(
    full: Full, monkeypatch: pytest.MonkeyPatch
) -> None:
    def during_moves(login: ClusterLogin) -> CachedValue[ClusterSnapshot]:
        latest = latest_snapshot(login)
        partitions = (PartitionInfo(0, 1, (1, 2, 3), (1,)), PartitionInfo(1, 1, (1, 2), (1,)))
        nodes = tuple(BrokerNode(id, "host", 9092, None) for id in (1, 2))
        state = replace(latest.value.state, brokers=nodes, topics=(TopicDescription("t", "", False, partitions),))
        return latest._replace(value=replace(latest.value, state=state))

    monkeypatch.setattr(brokers, "latest_snapshot", during_moves)
    moves = [PartitionReassignment("t", 0, (1, 2, 3), (2, 3), ())]
    monkeypatch.setattr(new_replicas, "list_reassignments", lambda _: moves)
    page = full.web.get("/brokers").text
    assert "Broker 2 running host:9092 \N{EN DASH} 0 2 1 " in page  # leaders, replicas, out of sync
    assert "Out of sync 1" in full.web.get("/brokers/show?id=3").text

"""`moldau reassign` on a cluster: a broker is emptied, and what goes on is shown and called off."""

from __future__ import annotations

import json
from pathlib import Path

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from tests.support.brokers.cluster import Cluster
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

TOPIC = "orders"


def test_a_broker_is_retired(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    with Cluster(tmp_path) as cluster:

        def told(*arguments: str) -> str:
            capsys.readouterr()
            assert run(["reassign", *arguments, "-b", cluster.bootstrap]) == Exit.OK
            return capsys.readouterr().out

        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        admin.create_topics([NewTopic(TOPIC, 3, 2)])[TOPIC].result(60)
        plan = tmp_path / "plan.json"
        moves = json.loads(told("plan", "--without", "3", "--save", str(plan), "--output", "json"))
        assert {3} == {broker for move in moves for broker in move["from"]} - {1, 2}
        told("apply", str(plan), "--yes")

        def is_empty() -> bool:
            partitions = [cluster.partition(TOPIC, index) for index in range(3)]
            return all(sorted(each.replica_nodes) == sorted(each.isr_nodes) == [1, 2] for each in partitions)

        wait_until(is_empty, "broker 3 has nothing any more")
        assert json.loads(told("status", "--output", "json")) == []
        told("cancel")
        assert json.loads(told("plan", "--without", "3", "--output", "json")) == []

"""A broker that was alone becomes the first node of a cluster: its directory stays as it is. Others come and go."""

from __future__ import annotations

import operator
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.admin.quorum import ClusterNodes, quorum
from moldau.client.admin.quorum import nodes as nodes_of
from moldau.client.config import Connection
from moldau.core.base.properties import parse_properties
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.clients.transformer import EVERY_ABORT
from tests.support.clients.transformer_processes import read_stable
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import admin_client, make_topic
from tests.support.workloads import log_history, payment_checker
from tests.support.workloads.payment_load import ConfluentPayer
from tests.support.workloads.producer_load import (
    CommittingConsumer,
    IdempotentProducer,
    commits_of,
    committed_offsets,
    read_all,
)
from tests.support.workloads.transaction_history import Outcome

pytestmark = pytest.mark.prove  # test_join_and_leave.py has these steps; test_cluster_faults.py kills voters under load

TOPIC = "orders"
PAYMENTS = "payments"
GROUP = "readers"
PARTITIONS = 3
CONFIGS = {
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
    "broker.heartbeat.interval.ms": "500",  # a stop waits for a heartbeat of each other broker
}


class Load:
    """Producers, transactions and a group that go on all the time. They are told the address of one node only."""

    def __init__(self, node: MoldauBroker, stack: ExitStack) -> None:
        make_topic(node.bootstrap, TOPIC, PARTITIONS)
        make_topic(node.bootstrap, PAYMENTS, PARTITIONS)
        self._producer = IdempotentProducer(node, TOPIC, PARTITIONS, "producer", pause_s=0.05)
        self._payer = ConfluentPayer(node, PAYMENTS, PARTITIONS, "payer")
        self._member = CommittingConsumer(node, TOPIC, GROUP, "member")
        for worker in (self._member, self._payer, self._producer):
            worker.start()
            stack.callback(worker.stop)

    def _progress(self) -> tuple[int, ...]:
        return self._producer.acknowledged, self._payer.committed, sum(self._member.acknowledged.values())

    def gets_on(self) -> None:
        """Until each of them has."""
        before = self._progress()
        wait_until(lambda: all(map(operator.gt, self._progress(), before)), "all clients get on")

    def problems(self, bootstrap: str) -> list[str]:
        """Errors that clients passed on, and promises that were broken. They have stopped."""
        log = read_all(bootstrap, TOPIC, PARTITIONS)
        reads = self._member.reads
        resumed = committed_offsets(bootstrap, TOPIC, GROUP, PARTITIONS)
        wanted = [number % EVERY_ABORT != EVERY_ABORT - 1 for number in range(len(self._payer.outcomes))]
        assert [outcome is Outcome.COMMITTED for outcome in self._payer.outcomes] == wanted, self._payer.ended
        return [
            *(f"refused: {error}" for error in self._producer.refused),
            *(f"read again: {place}" for place in self._member.rewinds),
            *log_history.problems(self._producer.sends(), log, reads),
            *log_history.group_problems(commits_of([self._member]), resumed, log, reads),
            *payment_checker.problems([self._payer.payer()], read_stable(bootstrap, PAYMENTS, PARTITIONS)),
        ]


class Growing:
    """A cluster that is changed with the commands of docs/operate/cluster.md."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self._directory = directory
        self._stack = stack
        self.nodes: dict[int, MoldauBroker] = {}

    @property
    def bootstrap(self) -> str:
        return ",".join(node.bootstrap for node in self.nodes.values() if node.running)

    def moldau(self, *arguments: str) -> None:
        assert run([*arguments, "-b", self.bootstrap]) == Exit.OK

    def one_more(self) -> None:
        place = f"127.0.0.1:{free_port()}"
        file = self._directory / f"{len(self.nodes)}.properties"
        settings = {"controller.listener.names": "CONTROLLER", "node.id": "1"}
        if self.nodes:
            self.moldau("cluster", "join", "--controller", place, "--save", str(file))
            settings = parse_properties(file.read_text())
        id = int(settings["node.id"])
        node = self.nodes[id] = MoldauBroker(self._directory / str(id), {**settings, **CONFIGS})
        node.more_listeners.append(f"CONTROLLER://{place}")
        self._stack.callback(node.kill)
        node.start()
        wait_until(lambda: id in self.voters(), "it votes")

    def voters(self) -> set[int]:
        return {each.id for each in quorum(Connection.build(self.bootstrap, "")).replicas if each.role != "observer"}

    def wait_until_all_know(self, fact: Callable[[ClusterNodes], bool]) -> None:
        asked = [Connection.build(each, "") for each in self.bootstrap.split(",")]
        wait_until(lambda: all(fact(nodes_of(each)) for each in asked), "all nodes know it")

    def wait_until_healthy(self) -> None:
        wait_until(lambda: run(["cluster", "health", "-b", self.bootstrap]) == Exit.OK, "it is healthy")


def test_nodes_join_leave_and_restart_under_load(tmp_path: Path) -> None:
    """From one node to three; one that is lost is replaced, the first one is retired, the rest restart in turn.

    Clients see nothing but what they retry by themselves.
    """
    with ExitStack() as stack:
        cluster = Growing(tmp_path, stack)
        cluster.one_more()
        with ExitStack() as clients:
            load = Load(cluster.nodes[1], clients)
            load.gets_on()
            cluster.one_more()
            cluster.one_more()
            plan = str(tmp_path / "plan.json")
            cluster.moldau("reassign", "plan", "--replication-factor", "3", "--save", plan)
            cluster.moldau("reassign", "apply", plan, "--yes")
            cluster.wait_until_healthy()
            load.gets_on()

            cluster.nodes[3].kill()  # for good
            cluster.one_more()
            cluster.moldau("cluster", "leave", "3", "--yes")
            assert cluster.voters() == {1, 2, 4}

            cluster.one_more()
            cluster.moldau("cluster", "leave", "1", "--yes")
            assert cluster.nodes[1].wait(60) == 0
            cluster.moldau("cluster", "leave", "1", "--yes")
            assert cluster.voters() == {2, 4, 5}
            cluster.wait_until_all_know(lambda known: set(known.brokers) == {2, 4, 5})
            load.gets_on()

            for id in (2, 4, 5):
                cluster.nodes[id].restart()
                cluster.wait_until_healthy()
                load.gets_on()
        assert load.problems(cluster.bootstrap) == []
        topics = admin_client(cluster.bootstrap).list_topics(timeout=30).topics
        assert {TOPIC, "__consumer_offsets", "__transaction_state"} <= set(topics)
        assert {tuple(sorted(part.replicas)) for each in topics.values() for part in each.partitions.values()} == {
            (2, 4, 5)
        }

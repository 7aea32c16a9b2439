"""Writers transfer money between hot accounts while clients and leaders are killed and frozen.

The total never changes, no acknowledged transfer is lost or doubled, and the history has a serial order.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import random
import signal
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from moldau.eventstore import Recorded, Store, Transaction
from tests.conftest import Result
from tests.support import requirements
from tests.support.apps import bank
from tests.support.brokers.cluster import Cluster, KafkaCluster, Nodes
from tests.support.scale import amount, proving
from tests.support.waiting import wait_until
from tests.support.workloads.transfer_writers import TOPIC, until_known

pytestmark = pytest.mark.prove  # tests/eventstore/test_transaction_simulation.py has the same faults

ROOT = Path(__file__).parents[3]
PROCESSES, WRITERS, ACCOUNTS = (4, 8, 8) if proving() else (2, 3, 4)
FAULTS = ("kill leader", "kill client", "freeze client", "freeze leader")
SETTINGS = {
    "min.insync.replicas": "2",
    "transaction.state.log.num.partitions": "3",
    "offsets.topic.num.partitions": "3",
    "broker.heartbeat.interval.ms": "500",
    "broker.session.timeout.ms": "3000",
}
KAFKA_SETTINGS = {"transaction.abort.timed.out.transaction.cleanup.interval.ms": "500"}


class Clients:
    """The writers' processes, and what they were told."""

    def __init__(self, address: str, journal: Path) -> None:
        journal.touch()
        self._command = [sys.executable, "-m", "tests.support.workloads.transfer_writers", address, str(journal)]
        self._journal = journal
        self._numbers = itertools.count()
        self.processes = [self._start() for _ in range(PROCESSES)]

    def _start(self) -> subprocess.Popen[bytes]:
        return subprocess.Popen([*self._command, f"p{next(self._numbers)}", str(WRITERS), str(ACCOUNTS)], cwd=ROOT)

    def replace(self, index: int) -> None:
        self.processes[index].kill()
        self.processes[index].wait()
        self.processes[index] = self._start()

    def ids(self, outcome: str) -> set[str]:
        lines = self._journal.read_text().split("\n")[:-1]
        return {id for told, id in map(str.split, lines) if told == outcome}

    def wait_for_transfers(self, count: int = 10) -> None:
        wanted = len(self.ids("done")) + count
        wait_until(lambda: len(self.ids("done")) >= wanted, "more transfers are acknowledged", timeout_s=180)
        assert [process.poll() for process in self.processes] == [None] * PROCESSES

    def stop(self) -> None:
        for process in self.processes:
            process.kill()
            process.wait()


def inflict(fault: str, cluster: Nodes[Any], clients: Clients, partition: int, dice: random.Random) -> None:
    """Others must make progress while the victim is still away."""
    index = dice.randrange(PROCESSES)
    if fault == "kill client":
        clients.replace(index)
    elif fault == "kill leader":
        leader = cluster.leader(TOPIC, partition)
        leader.kill()
        clients.wait_for_transfers()
        leader.start()
    else:
        pid = clients.processes[index].pid if fault == "freeze client" else cluster.leader(TOPIC, partition).pid
        os.kill(pid, signal.SIGSTOP)
        try:
            clients.wait_for_transfers()
        finally:
            os.kill(pid, signal.SIGCONT)
    clients.wait_for_transfers()


@pytest.mark.timeout(7200)
@pytest.mark.parametrize(("brokers", "partitions"), [("moldau", 3), ("moldau", 1), ("kafka", 3)])
def test_transfers_survive_faults(brokers: str, partitions: int, tmp_path: Path, result: Result) -> None:
    if brokers == "kafka":
        requirements.need_peer()
    transfers = 0 if brokers == "kafka" else amount("transfers", test=0, prove=100_000)
    rounds = amount("transfer_faults", test=4, prove=40)
    seed = random.randrange(1 << 32)
    dice = random.Random(seed)
    cluster = KafkaCluster(tmp_path, SETTINGS | KAFKA_SETTINGS) if brokers == "kafka" else Cluster(tmp_path, SETTINGS)
    with cluster:
        asyncio.run(open_accounts(cluster.bootstrap, partitions))
        clients = Clients(cluster.bootstrap, tmp_path / "journal")
        try:
            clients.wait_for_transfers()
            for number, fault in enumerate(itertools.islice(itertools.cycle(FAULTS), rounds), 1):
                while len(clients.ids("done")) < transfers * number / rounds:
                    clients.wait_for_transfers()
                    time.sleep(2)
                time.sleep(dice.uniform(0, 0.3))
                inflict(fault, cluster, clients, dice.randrange(partitions), dice)
                for partition in range(partitions):
                    cluster.wait_in_sync(TOPIC, partition)
        finally:
            clients.stop()
        events = asyncio.run(history(cluster.bootstrap))
        for node in cluster.running.values():
            node.kill()  # the last node of a cluster would wait for a controller
    done = clients.ids("done")
    refused = clients.ids("refused")
    problems = bank.problems(events, ACCOUNTS, done, refused)
    result(rounds=rounds, acknowledged=len(done), refused=len(refused), problems=len(problems))
    assert problems == [], f"seed {seed}"


async def open_accounts(address: str, partitions: int) -> None:
    async with Store(
        TOPIC, bank.EVENTS, bootstrap_servers=address, partitions=partitions, replication_factor=3
    ) as store:
        await until_known(lambda: bank.open_accounts(store, ACCOUNTS))


async def history(address: str) -> list[Recorded]:
    """All accounts as of one moment. The transactions of the killed clients may still be ending."""

    async def versions(tx: Transaction) -> dict[str, int]:
        return {name: (await tx.load(bank.BALANCE, name))[1] for name in map(bank.account, range(ACCOUNTS))}

    async with Store(TOPIC, bank.EVENTS, bootstrap_servers=address) as store:
        seen = (await until_known(lambda: store.atomically(versions))).value
        return [recorded for name, last in seen.items() async for recorded in store.read(name, before=last + 1)]

"""Backups of a broker under load: a restore is a start after a crash at one instant.

Everything that was acknowledged before the backup began is there; transactions and positions are whole. Users log in,
and may do what they might before.
"""

from __future__ import annotations

import random
import shutil
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import confluent_kafka
import pytest
from confluent_kafka.admin import AdminClient

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.client.admin.acls import acls, create_acls
from moldau.client.admin.users import set_password, users
from moldau.client.config import Connection
from moldau.client.reassignment.reassignments import list_reassignments, reassign
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from moldau.core.offline.topic_reader import topic_records
from moldau.security import acl_text
from moldau.security.sasl.scram import ScramMechanism
from tests.conftest import Result
from tests.support.brokers.cluster import Cluster
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.clients.transformer import GROUP, INPUT, OUTPUT, OUTPUT_PARTITIONS, attempts
from tests.support.clients.transformer_processes import Transformer, programs, read_outputs
from tests.support.scale import amount, proving
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads import log_history, transaction_history
from tests.support.workloads.log_history import Commit, Send, group_problems
from tests.support.workloads.producer_load import (
    PATIENCE_S,
    CommittingConsumer,
    IdempotentProducer,
    commits_of,
    committed_offsets,
    read_all,
)
from tests.support.workloads.transaction_history import Attempt, History, Outcome

pytestmark = pytest.mark.slow

PARTITIONS = 4
READERS = "readers-of-orders"
PYTHON_TRANSFORMER = [sys.executable, "-m", "tests.support.clients.transformer"]
USER, PASSWORD = "alice", "pencil"
RIGHTS = {"authorizer.class.name": STANDARD_AUTHORIZER, "super.users": "User:ANONYMOUS"}
# Small segments and frequent checkpoints: segments are closed, and files change, while they are taken.
CONFIGS = {
    "offsets.topic.num.partitions": "4",
    "transaction.state.log.num.partitions": "4",
    "moldau.log.checkpoint.bytes": "200000",
    "sasl.enabled.mechanisms": "SCRAM-SHA-512",
    **RIGHTS,
}


def moldau(*arguments: str) -> None:
    """A command, in this process."""
    assert run(arguments) == Exit.OK, arguments


def make_user(bootstrap: str) -> None:
    """Who may read INPUT, and see no other topic."""
    connection = Connection.build(bootstrap, "", timeout_s=60.0)
    set_password(connection, USER, PASSWORD, [ScramMechanism.SCRAM_SHA_512])
    create_acls(connection, acl_text.parse(f"allow User:{USER} read on topic {INPUT}"))


def visible_topics(address: str) -> list[str]:
    """What the user sees who logs in there."""
    login = {"sasl.mechanism": "SCRAM-SHA-512", "sasl.username": USER, "sasl.password": PASSWORD}
    client = AdminClient({"bootstrap.servers": address, "security.protocol": "sasl_plaintext", **login})
    return list(client.list_topics(timeout=PATIENCE_S).topics)


class Load:
    """Everything that writes, and what it was told so far."""

    def __init__(self, broker: MoldauBroker) -> None:
        self.producers = [IdempotentProducer(broker, INPUT, PARTITIONS, f"producer-{n}", 0.01) for n in range(2)]
        self.members = [CommittingConsumer(broker, INPUT, READERS, f"member-{n}") for n in range(2)]
        self.transformers = [
            Transformer(broker, program, f"transformer-{number}", [2 * number, 2 * number + 1])
            for number, program in enumerate(programs() if proving() else [PYTHON_TRANSFORMER] * 2)
        ]
        for worker in (*self.producers, *self.members):
            worker.start()

    def sends(self) -> list[Send]:
        return [send for producer in self.producers for send in producer.sends()]

    def attempts(self) -> list[Attempt]:
        return [attempt for each in self.transformers if each.journal.exists() for attempt in attempts(each.journal)]

    def commits(self) -> dict[int, Commit]:
        return commits_of(self.members)

    def work(self) -> None:
        """Until everybody has got something done again."""
        for transformer in self.transformers:
            transformer.wait_for_more(transformer.committed())
        wait_until(lambda: len(self.commits()) == PARTITIONS, "the group has committed")

    def stop(self) -> None:
        for worker in (*self.producers, *self.members):
            worker.stop()


def known_before(before: Load, backup: Sequence[str]) -> tuple[list[Send], list[Attempt], dict[int, Commit]]:
    """Run `backup`; what clients had been told before, and all that they tried until its end."""
    acknowledged = {(send.partition, send.value) for send in before.sends() if send.offset is not None}
    ended = {attempt.name for attempt in before.attempts() if attempt.outcome is Outcome.COMMITTED}
    commits = before.commits()
    moldau(*backup)
    sends = [
        send if (send.partition, send.value) in acknowledged else replace(send, offset=None) for send in before.sends()
    ]
    # An abort counts whenever it came; a commit that came later may be of either side.
    tried = [
        attempt
        if attempt.outcome is Outcome.ABORTED or attempt.name in ended
        else replace(attempt, outcome=Outcome.UNKNOWN)
        for attempt in before.attempts()
    ]
    after = before.commits()
    return sends, tried, {key: Commit(commits[key].acknowledged, after[key].tried) for key in commits}


def end_open_transactions(broker: MoldauBroker, names: Sequence[str]) -> None:
    """What a transaction that was open at the instant meets when its producer comes back."""
    for name in names:
        settings = {"bootstrap.servers": broker.bootstrap, "transactional.id": name, "log_level": 0}
        confluent_kafka.Producer(settings).init_transactions(60)


@pytest.mark.timeout(7200)
def test_a_backup_under_load_restores_consistently(tmp_path: Path, result: Result) -> None:
    rounds = amount("backups", test=1, prove=20)
    seed = random.randrange(1 << 32)
    moments = random.Random(seed)
    records = transactions = 0
    with ExitStack() as stack:
        broker = stack.enter_context(MoldauBroker(tmp_path, CONFIGS))
        make_topic(broker.bootstrap, INPUT, PARTITIONS, {"segment.bytes": str(1 << 20), "segment.ms": "1500"})
        make_topic(broker.bootstrap, OUTPUT, OUTPUT_PARTITIONS, {"segment.ms": "1000"})
        make_user(broker.bootstrap)
        load = Load(broker)
        for transformer in load.transformers:
            stack.callback(transformer.close)
        previous: list[str] = []
        for number in range(rounds):
            load.work()
            time.sleep(moments.uniform(0, 0.5))
            target = tmp_path / (f"backup-{number}.tar" if number % 3 == 2 else f"backup-{number}")
            share = previous if target.suffix != ".tar" else []
            told = known_before(load, ["backup", str(target), "--data-dir", str(broker.data_dir), *share])
            restored = MoldauBroker(tmp_path / f"restored-{number}", CONFIGS)
            moldau("restore", str(target), "--data-dir", str(restored.data_dir))
            moldau("log", "verify", str(restored.data_dir))
            for_users = f"127.0.0.1:{free_port()}"
            restored.more_listeners.append(f"SASL_PLAINTEXT://{for_users}")
            with restored:
                assert visible_topics(for_users) == [INPUT]
                broken, read, seen = broken_promises(restored, *told, load)
            assert broken[:20] == [], f"{len(broken)} problems in round {number}, moments from seed {seed}"
            records = records + read
            transactions = transactions + seen
            if target.suffix != ".tar":
                previous = ["--previous", str(target)]
        load.stop()
    left = [path.name for path in broker.data_dir.iterdir() if path.name.startswith("moldau-backup")]
    assert left == []
    assert transactions
    result(backups=rounds, records=records, transactions=transactions)


def broken_promises(
    restored: MoldauBroker, sends: list[Send], tried: list[Attempt], commits: dict[int, Commit], load: Load
) -> tuple[list[str], int, int]:
    """What is wrong with a restored broker; records and committed transactions that it has."""
    end_open_transactions(restored, [f"transformer-{number}" for number in range(len(load.transformers))])
    inputs = read_all(restored.bootstrap, INPUT, PARTITIONS)
    outputs = read_outputs(restored.bootstrap)
    positions = committed_offsets(restored.bootstrap, INPUT, GROUP, PARTITIONS)
    resumed = committed_offsets(restored.bootstrap, INPUT, READERS, PARTITIONS)
    reads = [read for member in load.members for read in list(member.reads)]
    broken = log_history.problems(sends, inputs)
    broken += transaction_history.problems(History(inputs, tried, outputs, positions))
    broken += group_problems(commits, resumed, inputs, reads)
    seen = {value.partition(b" ")[0] for log in outputs.values() for _, value in log}
    return broken, sum(map(len, inputs.values())), len(seen)


@pytest.mark.prove
def test_all_nodes_of_a_cluster_are_restored(tmp_path: Path) -> None:
    """Each has its own instant: what was acknowledged before the first one is there.

    The test above checks the same on one node, and the test below restores a cluster without load.
    """
    cluster = Cluster(tmp_path, {"min.insync.replicas": "2", **RIGHTS})
    with cluster:
        make_topic(cluster.bootstrap, INPUT, PARTITIONS, replicas=[(1, 2, 3), (2, 3, 1), (3, 1, 2), (1, 3, 2)])
        producer = IdempotentProducer(cluster, INPUT, PARTITIONS, "producer", 0.01)
        member = CommittingConsumer(cluster, INPUT, READERS, "member")
        for worker in (producer, member):
            worker.start()
        make_user(cluster.bootstrap)
        wait_until(lambda: len(commits_of([member])) == PARTITIONS, "the group has committed")
        before = producer.sends()
        commits = commits_of([member])
        for id, node in cluster.nodes.items():
            moldau("backup", str(tmp_path / f"backup-{id}"), "--data-dir", str(node.data_dir))
        for worker in (producer, member):
            worker.stop()
        tried = commits_of([member])
    backups = [str(tmp_path / f"backup-{id}") for id in cluster.nodes]
    stored = {(each.partition(), each.value()) for batch in topic_records(INPUT, backups, print) for each in batch}
    assert {(send.partition, send.value) for send in before if send.offset is not None} <= stored
    for id, node in cluster.nodes.items():
        node.data_dir = tmp_path / f"restored-{id}"
        moldau("restore", str(tmp_path / f"backup-{id}"), "--data-dir", str(node.data_dir))
    with cluster:
        for partition in range(PARTITIONS):
            cluster.wait_in_sync(INPUT, partition)
        log = read_all(cluster.bootstrap, INPUT, PARTITIONS)
        later = [replace(send, offset=None) for send in producer.sends()[len(before) :]]
        assert log_history.problems([*before, *later], log) == []
        resumed = committed_offsets(cluster.bootstrap, INPUT, READERS, PARTITIONS)
        known = {key: Commit(commits[key].acknowledged, tried[key].tried) for key in commits}
        assert group_problems(known, resumed, log, member.reads) == []
        connection = Connection.build(cluster.bootstrap, "", timeout_s=60.0)
        assert [user.name for user in users(connection)] == [USER]
        assert [acl_text.format_acl(each) for each in acls(connection)] == [f"allow User:{USER} read on topic {INPUT}"]


def test_a_replica_that_moved_between_the_backups_is_not_taken_for_complete(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path, {})

    def back_up(*ids: int) -> None:
        for id in ids:
            moldau("backup", str(tmp_path / f"backup-{id}"), "--data-dir", str(cluster.nodes[id].data_dir))

    with cluster:
        connection = Connection.build(cluster.bootstrap, "", timeout_s=60.0)
        producer = connection.producer({})
        for topic, replicas in {"alone": (1,), "copied": (1, 2)}.items():
            make_topic(cluster.bootstrap, topic, replicas=[replicas])
            producer.produce(topic, b"old")
        assert producer.flush(60) == 0
        back_up(1, 3)
        reassign(connection, {("alone", 0): (3,), ("copied", 0): (3, 2)})
        wait_until(lambda: not list_reassignments(connection), "both have moved")
        back_up(2)
    for id, node in cluster.nodes.items():
        node.data_dir = tmp_path / f"restored-{id}"
        moldau("restore", str(tmp_path / f"backup-{id}"), "--data-dir", str(node.data_dir))
    first, second, third = cluster.nodes.values()
    with ExitStack() as stack:
        for node in cluster.nodes.values():
            stack.callback(node.kill)
        for step in (MoldauBroker.launch, MoldauBroker.wait_ready):  # without the third, the newer metadata wins
            step(first)
            step(second)
        for _ in range(2):
            third.launch()
            assert third.wait(PATIENCE_S)
            assert "lacks records of alone-0: a reassignment ended" in third.log_tail()
        (stray,) = first.data_dir.glob("alone-0.*-stray")
        shutil.copytree(stray, third.data_dir / "alone-0", dirs_exist_ok=True)
        (third.data_dir / "moldau-restored").unlink()
        third.start()
        cluster.wait_in_sync("copied")
        for topic in ("alone", "copied"):
            assert len(read_all(cluster.bootstrap, topic, 1)[0]) == 1

"""Three nodes under load from three client libraries, and faults of one of them after the other.

A node is killed, stopped, frozen, or cut off in one direction; it leads the metadata quorum or a partition, or only
follows. What was acknowledged stays, once and in order, transactions are whole, groups go on, no live broker is
given up, a Java consumer receives the next record within 5 s, and all replicas are equal in the end.
Excused is what librdkafka stores twice after an answer of Apache Kafka's nodes
(tests/support/workloads/epoch_bump_duplicates.py).

The oracle is proven in test_log_history.py, test_new_epochs.py and test_payments.py.
"""

from __future__ import annotations

import itertools
import os
import random
import signal
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

import pytest
from confluent_kafka import Consumer, ElectionType, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from tests.conftest import Result
from tests.support import requirements
from tests.support.brokers.cluster import NODES, Cluster, Nodes
from tests.support.brokers.process import BrokerProcess
from tests.support.clients.java_consumer import JavaConsumer
from tests.support.clients.transformer_processes import StableReader, read_stable
from tests.support.faults.fault_cluster import FaultCluster, Fencing, fencings
from tests.support.scale import amount, proving
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic
from tests.support.workloads import payment_checker
from tests.support.workloads.log_history import group_problems, problems
from tests.support.workloads.other_client_loads import AiokafkaProducer
from tests.support.workloads.payment_load import AiokafkaPayer, ConfluentPayer, JavaLoad, PayingWorker
from tests.support.workloads.producer_load import (
    PATIENCE_S,
    CommittingConsumer,
    IdempotentProducer,
    Worker,
    commits_of,
    committed_offsets,
    doubled_batches,
    read_all,
    unexplained,
)
from tests.support.workloads.transaction_history import problems_of_reader

pytestmark = pytest.mark.external

TOPIC = "orders"
PAYMENTS = "payments"
GROUP = "readers"
PARTITIONS = 3
FAULTS_MIN = 3  # however short the run is
CONFIGS = {
    "min.insync.replicas": "2",
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "3",
    "transaction.state.log.min.isr": "2",
}
ROLES = ("leader", "follower", "controller")
AWAY_S = (0.0, 5.0, 15.0)  # how long a killed node stays away
OUT_S = (1.0, 12.0)  # how long a node is frozen or cut off: shorter and longer than a session
NEXT_RECORD_S = 5.0  # until a Java consumer has a record that the new leader acknowledged
CONSUMER_LIMIT_S = NEXT_RECORD_S if proving() else 60.0  # a consumer that is not told waits five minutes
HEARD_AGAIN_S = 3.0  # a heartbeat on its way may be lost with its connection; the next follows after its 2 s are up


class Fault(NamedTuple):
    """What was done to a node, and from when on until it served again."""

    node: int
    what: str
    begun: float
    over: float

    def explains(self, fencing: Fencing) -> bool:
        return fencing.node == self.node and self.begun <= fencing.at <= self.over + HEARD_AGAIN_S

    def __str__(self) -> str:
        return f"{self.what} {self.node} ({self.over - self.begun:.1f} s)"


class Load:
    """All clients at once."""

    def __init__(self, cluster: FaultCluster, stack: ExitStack) -> None:
        where = (cluster, PAYMENTS, PARTITIONS)
        self.java = JavaLoad(cluster, TOPIC, PAYMENTS, PARTITIONS, "java")
        stack.callback(self.java.kill)
        self.java_consumer = JavaConsumer(cluster.bootstrap, TOPIC, PARTITIONS)
        stack.callback(self.java_consumer.close)
        self.librdkafka = IdempotentProducer(cluster, TOPIC, PARTITIONS, "confluent", pause_s=0.005)
        self.producers = [
            self.librdkafka,
            AiokafkaProducer(cluster, TOPIC, PARTITIONS, "aiokafka", pause_s=0.005),
            self.java,
        ]
        self.payers: list[PayingWorker] = [
            ConfluentPayer(*where, "confluent-tx"),
            AiokafkaPayer(*where, "aiokafka-tx"),
            self.java,
        ]
        self.members = [CommittingConsumer(cluster, TOPIC, GROUP, f"member-{n}") for n in range(2)]
        self.reader = StableReader(cluster, PAYMENTS, PARTITIONS)
        self.workers: list[Worker] = [*self.producers, *self.payers[:2], *self.members, self.reader]
        for worker in self.workers:
            worker.start()

    def progress(self) -> dict[str, int]:
        """Of each producer and payer: what was acknowledged so far."""
        sent = {f"{each.name} sends": each.acknowledged for each in self.producers}
        return sent | {f"{each.name} pays": each.committed for each in self.payers}

    def wait_for_progress(self) -> None:
        """Until everybody gets on."""
        before = self.progress()
        wait_until(lambda: all(count != before[name] for name, count in self.progress().items()), state=self.progress)

    def last_acknowledged(self) -> dict[int, int]:
        """The offset of the Java producer's last acknowledged record in each partition."""
        return {send.partition: send.offset for send in self.java.sends() if send.offset is not None}


def chosen(cluster: FaultCluster, role: str, moments: random.Random) -> int:
    """The node that has a role now."""
    controller = cluster.active_controller()
    if role == "controller":
        return controller
    leader = cluster.partition(TOPIC, moments.randrange(PARTITIONS)).leader_id
    if role == "leader":
        return leader
    return moments.choice([id for id in cluster.nodes if id not in (leader, controller)])


def disturb(cluster: FaultCluster, id: int, what: str, seconds: float) -> None:
    """Take a node out and bring it back."""
    if what in ("killed", "stopped"):
        cluster.nodes[id].kill() if what == "killed" else cluster.nodes[id].stop()
        time.sleep(seconds)
        cluster.nodes[id].start(PATIENCE_S)
    elif what == "frozen":
        cluster.freeze(id)
        time.sleep(seconds)
        cluster.thaw(id)
    else:
        assert cluster.network is not None
        cluster.drop(id, outgoing=what == "mute")
        time.sleep(seconds)
        cluster.network.heal()


def faults(cluster: FaultCluster, load: Load, moments: random.Random, seconds: float) -> Iterator[Fault]:
    """One after the other, each over once the node is a live broker and every client gets on."""
    kinds = [("stopped", 0.0)] + [("killed", away) for away in AWAY_S] + [("frozen", out) for out in OUT_S]
    if cluster.network is not None:
        kinds += [(what, out) for what in ("mute", "deaf") for out in OUT_S]
    deadline = time.monotonic() + seconds
    admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
    injected = 0
    while True:
        for what, out in moments.sample(kinds, len(kinds)):
            role = moments.choice(ROLES)
            if injected >= FAULTS_MIN and time.monotonic() + out > deadline:
                return
            injected += 1
            time.sleep(moments.uniform(0.3, 2.0))
            id = chosen(cluster, role, moments)
            begun = time.time()
            disturb(cluster, id, what, out)
            wait_until(lambda id=id: id in admin.list_topics(timeout=30).brokers, f"node {id} is back")
            fault = Fault(id, f"{role} {what} for {out:g} s:", begun, time.time())
            load.wait_for_progress()
            assert load.java_consumer.receives(load.last_acknowledged(), CONSUMER_LIMIT_S), f"consumer stalls: {fault}"
            print(f"{time.strftime('%X')} {fault}, all clients get on after {time.time() - begun:.1f} s", flush=True)
            yield fault


def all_led(bootstrap: str) -> bool:
    """Whether each partition's leader knows that it leads.

    One of Apache Kafka refuses a new producer's first batch until then. If it takes the second one a moment later, the
    first is lost, and librdkafka reports it as delivered.
    """
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "looks", "log_level": 0})
    try:
        for topic, partition in itertools.product((TOPIC, PAYMENTS), range(PARTITIONS)):
            consumer.get_watermark_offsets(TopicPartition(topic, partition), 5.0)
    except KafkaException:
        return False
    finally:
        consumer.close()
    return True


def unequal_replicas(cluster: FaultCluster) -> list[str]:
    """The partitions whose replicas differ in any byte, after followers had time to catch up."""
    unequal = list(itertools.product((TOPIC, PAYMENTS), range(PARTITIONS)))

    def are_equal() -> bool:
        unequal[:] = [place for place in unequal if len(set(cluster.stored(*place))) > 1]
        return not unequal

    with suppress(AssertionError):  # the caller reports them together with its other findings
        wait_until(are_equal)
    return [f"unequal replicas: {topic}-{index}" for topic, index in unequal]


def run(directory: Path, moments: random.Random, seconds: float, kafkas: int) -> dict[str, object]:
    """Figures of a run with so many of Apache Kafka's nodes. Raises AssertionError when a promise was broken."""
    with ExitStack() as stack:
        cluster = stack.enter_context(FaultCluster(directory, CONFIGS, kafkas=kafkas))
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        for made in admin.create_topics([NewTopic(name, PARTITIONS, 3) for name in (TOPIC, PAYMENTS)]).values():
            made.result(PATIENCE_S)
        if kafkas:
            wait_until(lambda: all_led(cluster.bootstrap), "every partition is led")
        load = Load(cluster, stack)
        load.wait_for_progress()
        assert load.java_consumer.receives(load.last_acknowledged(), PATIENCE_S)
        done = list(faults(cluster, load, moments, seconds))
        for worker in (*load.producers, *load.payers[:2]):
            worker.stop()
        log = read_all(cluster.bootstrap, TOPIC, PARTITIONS)
        paid = read_stable(cluster.bootstrap, PAYMENTS, PARTITIONS)
        for worker in (*load.members, load.reader):
            worker.stop()
        sends = [send for producer in load.producers for send in producer.sends()]
        reads = [read for member in load.members for read in member.reads]
        broken = problems(sends, log, reads)
        theirs = range(NODES - kafkas + 1, NODES + 1)
        broken = unexplained(cluster.bootstrap, TOPIC, broken, load.librdkafka.epochs.ended, theirs)
        broken = doubled_batches(cluster.bootstrap, TOPIC, broken) + broken
        resumed = committed_offsets(cluster.bootstrap, TOPIC, GROUP, PARTITIONS)
        broken += group_problems(commits_of(load.members), resumed, log, reads)
        payers = [payer.payer() for payer in load.payers]
        broken += payment_checker.problems(payers, paid) + problems_of_reader(paid, load.reader.reads)
        broken += unequal_replicas(cluster)
        stopping = time.time()
    given_up = [each for each in fencings(cluster.nodes[1]) if each.at < stopping]
    broken += [f"fenced: {each} lived" for each in given_up if not any(fault.explains(each) for fault in done)]
    broken += [f"refused: {error}" for producer in load.producers for error in producer.refused]
    assert not broken, f"{len(broken)} problems: {broken[:20]}, after {[str(fault) for fault in done]}"
    return {
        "faults": len(done),
        "acknowledged": sum(producer.acknowledged for producer in load.producers),
        "transactions": [payer.committed for payer in load.payers],
        "replaced_producers": [payer.ended for payer in load.payers],
        "partitions": cluster.network is not None,
    }


@pytest.mark.alone
@pytest.mark.timeout(7200)
@pytest.mark.parametrize("nodes", ["moldau", pytest.param("mixed", marks=pytest.mark.prove)])
def test_nothing_acknowledged_is_lost_doubled_or_reordered_by_faults_of_nodes(
    tmp_path: Path, result: Result, nodes: str
) -> None:
    requirements.need_peer()
    spans = {"moldau": (20, 2400), "mixed": (60, 600)}[nodes]
    seconds = amount(f"cluster_faults_{nodes}", test=spans[0], prove=spans[1])
    drawn = random.randrange(1 << 32)
    seed = amount("cluster_faults_seed", test=drawn, prove=drawn)
    print(f"seed {seed}")
    moments = random.Random(seed)
    if nodes == "moldau":
        kafkas = [0]
    elif proving():
        kafkas = [1, 2]
    else:
        kafkas = [moments.choice((1, 2))]
    for count in kafkas:
        result(kafkas=count, seed=seed, **run(tmp_path / str(count), moments, seconds, count))


def test_no_acknowledged_record_is_lost_when_either_kind_of_leader_of_a_mixed_cluster_is_killed(tmp_path: Path) -> None:
    requirements.need_peer()
    with FaultCluster(tmp_path, CONFIGS | {"auto.leader.rebalance.enable": "false"}, kafkas=1) as cluster:
        moldau = cluster.nodes[1]
        kafka = cluster.nodes[NODES]
        make_topic(moldau.bootstrap, TOPIC, replicas=[(1, NODES, 2)])
        producer = IdempotentProducer(cluster, TOPIC, 1, "confluent", pause_s=0.05)

        def wait_for_writes_to(leader: BrokerProcess) -> None:
            wait_until(lambda: cluster.leader(TOPIC) is leader, f"{leader.name} leads")
            sent = len(producer.sends())
            wait_until(lambda: producer.acknowledged > sent + 10, "new records are acknowledged")

        producer.start()
        try:
            wait_for_writes_to(moldau)
            cluster.wait_in_sync(TOPIC)
            moldau.kill()
            wait_for_writes_to(kafka)
            moldau.start()
            wait_until(lambda: len(Nodes({NODES: kafka}).partition(TOPIC).isr_nodes) == NODES, "it is in sync again")
            kafka.kill()
            wait_for_writes_to(moldau)
        finally:
            producer.stop()
        broken = problems(producer.sends(), read_all(moldau.bootstrap, TOPIC, 1))
        assert unexplained(moldau.bootstrap, TOPIC, broken, producer.epochs.ended, [NODES]) == []
        assert producer.refused == []


def test_a_java_consumer_follows_each_change_of_leader(tmp_path: Path) -> None:
    """The record is sent while the old leader is still away, or while it runs and only leads no more."""
    requirements.need_peer()
    with ExitStack() as stack:
        cluster = stack.enter_context(Cluster(tmp_path, {"auto.leader.rebalance.enable": "false"}))
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        admin.create_topics([NewTopic(TOPIC, 1, 3)])[TOPIC].result(PATIENCE_S)
        consumer = JavaConsumer(cluster.bootstrap, TOPIC, 1)
        stack.callback(consumer.close)

        def next_record_arrives(servers: str, timeout_s: float = CONSUMER_LIMIT_S) -> bool:
            offsets: list[int] = []
            producer = Producer({"bootstrap.servers": servers, "log_level": 0})
            producer.produce(TOPIC, b"next", on_delivery=lambda _error, message: offsets.append(message.offset()))
            assert producer.flush(PATIENCE_S) == 0
            return consumer.receives({0: offsets[0]}, timeout_s)

        assert next_record_arrives(cluster.bootstrap, PATIENCE_S)
        preferred = cluster.partition(TOPIC).replica_nodes[0]
        node = cluster.nodes[preferred]
        others = ",".join(other.bootstrap for other in cluster.nodes.values() if other is not node)
        for fault in (signal.SIGTERM, signal.SIGKILL, signal.SIGSTOP):
            if fault is signal.SIGSTOP:
                os.kill(node.pid, fault)
            else:
                node.kill() if fault is signal.SIGKILL else node.stop()
            try:
                assert next_record_arrives(others), fault.name
            finally:
                os.kill(node.pid, signal.SIGCONT) if fault is signal.SIGSTOP else node.start(PATIENCE_S)
            wait_until(lambda: cluster.partition(TOPIC).leader_id != preferred, "it knows that it lost leadership")
            cluster.wait_in_sync(TOPIC)
            admin.elect_leaders(ElectionType.PREFERRED, [TopicPartition(TOPIC, 0)]).result(PATIENCE_S)
            wait_until(lambda: cluster.partition(TOPIC).leader_id == preferred, "the preferred replica leads")
            assert next_record_arrives(cluster.bootstrap), f"election after {fault.name}"

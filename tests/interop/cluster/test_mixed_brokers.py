"""Brokers of Moldau and Apache Kafka in one cluster, under either's controller: leadership goes over and back.

Nodes and clients log in over SASL_SSL. Only the test's own questions come by a listener without a login.
"""

from __future__ import annotations

import json
import re
import time
from contextlib import closing, suppress
from pathlib import Path
from typing import Any

import pytest
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient

from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.core.base.errors import ErrorCode
from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from moldau.core.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    AlterPartitionReassignmentsResponse,
    ReassignablePartition,
    ReassignableTopic,
)
from moldau.core.protocol.messages.create_topics import (
    CreatableReplicaAssignment,
    CreatableTopic,
    CreateTopicsRequest,
    CreateTopicsResponse,
)
from moldau.core.protocol.messages.elect_leaders import ElectLeadersRequest, ElectLeadersResponse
from moldau.core.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic, StreamQueryData
from moldau.core.protocol.messages.list_offsets import (
    ListOffsetsPartition,
    ListOffsetsRequest,
    ListOffsetsResponse,
    ListOffsetsTopic,
)
from tests.support import requirements
from tests.support.brokers.cluster import CLUSTER_ID, SHARED_FEATURES, Nodes, segments
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.brokers.process import BrokerProcess
from tests.support.peer import NEWEST, VERSION, ApacheKafka, run_tool
from tests.support.scale import only_in_prove
from tests.support.security.certificates import Site
from tests.support.waiting import wait_until
from tests.support.wire import batches
from tests.support.wire.connection import Wire
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.external

TOPIC = "orders"
COMPACTED = "prices"
MOVED = "parcels"
TRANSACTIONS = "__transaction_state"
WHOLE = (TOPIC, "__consumer_offsets", TRANSACTIONS)  # nothing of these is removed in so short a time
EACH = 100
KEYS = 7
CONTROLLER = 1
OTHER = 2
THIRD = 3
PATIENCE_S = 120
DUMP = "org.apache.kafka.tools.DumpLogSegments"

JAAS = (
    "org.apache.kafka.common.security.plain.PlainLoginModule required "
    'username="node" password="of nodes" user_node="of nodes" user_alice="secret" user_bob="secret";'
)
CONFIGS = {
    "controller.listener.names": "CONTROLLER",
    "inter.broker.listener.name": "SECURE",
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,SECURE:SASL_SSL,CONTROLLER:SASL_SSL",
    "sasl.enabled.mechanisms": "PLAIN",
    "sasl.mechanism.inter.broker.protocol": "PLAIN",
    "sasl.mechanism.controller.protocol": "PLAIN",
    "listener.name.secure.plain.sasl.jaas.config": JAAS,
    "listener.name.controller.plain.sasl.jaas.config": JAAS,
    "authorizer.class.name": STANDARD_AUTHORIZER,
    "super.users": "User:node;User:alice;User:ANONYMOUS",
    "offsets.topic.num.partitions": "1",
    "offsets.topic.replication.factor": "3",
    "transaction.state.log.num.partitions": "1",
    "transaction.state.log.replication.factor": "3",
    "transaction.state.log.min.isr": "2",
    "auto.leader.rebalance.enable": "false",
    "log.cleaner.backoff.ms": "200",
}
COMPACTING = {"cleanup.policy": "compact", "segment.ms": "1000", "min.cleanable.dirty.ratio": "0"}


class Mixed(Nodes[BrokerProcess]):
    """Node 1 is the controller and a broker. Nodes 1 and 3 are of one system, node 2 is of the other."""

    def __init__(self, directory: Path, *, controlled_by_moldau: bool, version: str = VERSION) -> None:
        requirements.need_peer()  # for its tools
        requirements.need_peer(version)
        super().__init__({})
        self._site = Site(directory / "site")
        self._secure = {id: f"127.0.0.1:{free_port()}" for id in (CONTROLLER, OTHER, THIRD)}
        controller = f"127.0.0.1:{free_port()}"
        shared = {**CONFIGS, **self._site.keys(), "controller.quorum.voters": f"{CONTROLLER}@{controller}"}
        for id, secure in self._secure.items():
            roles = "broker,controller" if id == CONTROLLER else "broker"
            own = {**shared, "node.id": str(id), "process.roles": roles}
            listeners = [f"SECURE://{secure}", *([f"CONTROLLER://{controller}"] if id == CONTROLLER else [])]
            if (id != OTHER) is controlled_by_moldau:
                ours = self.nodes[id] = MoldauBroker(directory / str(id), {**own, "moldau.cluster.id": CLUSTER_ID})
                ours.more_listeners = listeners
            else:
                kafka = self.nodes[id] = ApacheKafka(directory / str(id), own, version=version)
                kafka.cluster_id = CLUSTER_ID
                kafka.features = SHARED_FEATURES
                kafka.more_listeners = listeners[:1]
                kafka.configs["listeners"] = ",".join([f"PLAINTEXT://{kafka.bootstrap}", *listeners])

    def __exit__(self, *_error: object) -> None:
        self._end(kill=True)

    def login(self, user: str) -> dict[str, Any]:
        """A client's settings."""
        return {
            "bootstrap.servers": ",".join(self._secure.values()),
            "security.protocol": "SASL_SSL",
            "sasl.mechanism": "PLAIN",
            "sasl.username": user,
            "sasl.password": "secret",
            "ssl.ca.location": self._site.ca,
            "log_level": "0",
            "reconnect.backoff.max.ms": "200",
            "retry.backoff.max.ms": "200",
        }

    def wait_for_brokers(self) -> None:
        admin = AdminClient(self.login("alice"))
        wait_until(lambda: set(admin.list_topics(timeout=PATIENCE_S).brokers) == set(self.nodes), "all are live")

    def hand_over(self, leader: int) -> None:
        """Have a node lead data, groups and transactions, asked of the node that has to hand that on."""
        replicas = [leader, *sorted(self.nodes.keys() - {leader})]
        topics = [*WHOLE, COMPACTED]
        wanted = [ReassignableTopic(name, [ReassignablePartition(0, replicas)]) for name in topics]
        with Wire(self.nodes[OTHER].host, self.nodes[OTHER].port) as wire:
            wire.call(AlterPartitionReassignmentsRequest(topics=wanted), AlterPartitionReassignmentsResponse, 0)

            def leads() -> bool:
                wire.call(ElectLeadersRequest(0, None), ElectLeadersResponse, 2)  # once it is in sync
                return all(self.partition(name).leader_id == leader for name in topics)

            wait_until(leads, f"node {leader} leads", timeout_s=PATIENCE_S)
        self.wait_until_led()

    def wait_until_led(self) -> None:
        """By nodes that run, and that know it."""
        wait_until(lambda: all(self.end_offset(name) >= 0 for name in (*WHOLE, COMPACTED)), "all are led")

    def end_offset(self, topic: str) -> int:
        """-1 while its leader does not serve it."""
        node = self.leader(topic)
        request = ListOffsetsRequest(-1, 0, [ListOffsetsTopic(topic, [ListOffsetsPartition(0, -1, -1)])])
        with Wire(node.host, node.port) as wire:
            return wire.call(request, ListOffsetsResponse, 7).topics[0].partitions[0].offset


class Traffic:
    """Numbers in transactions that stay open while the leader changes, a group that reads them, and keyed values."""

    def __init__(self, login: dict[str, Any]) -> None:
        self.sent = 0
        self.latest: dict[bytes | None, bytes | None] = {}
        self._read: list[int] = []
        self._begun_ms = time.time_ns() // 1_000_000 - 3_600_000
        self._login = login
        self._keyed = Producer({**login, "enable.idempotence": True})
        self._producer = Producer({**login, "transactional.id": "till", "transaction.timeout.ms": 600_000})
        self._producer.init_transactions(PATIENCE_S)
        self._consumer = self._member()
        self._begin()

    def _member(self) -> Consumer:
        settings = {"group.id": "billing", "auto.offset.reset": "earliest", "enable.auto.commit": False}
        consumer = Consumer({**self._login, **settings, "session.timeout.ms": 300_000, "fetch.wait.max.ms": 50})
        consumer.subscribe([TOPIC])
        return consumer

    def _begin(self) -> None:
        self._producer.begin_transaction()
        for number in range(self.sent, self.sent + EACH):
            self._producer.produce(TOPIC, b"%d" % number)
        assert self._producer.flush(PATIENCE_S) == 0
        self.sent += EACH

    def go_on(self) -> None:
        """Commit the open transaction and read it, abort another, and leave the next one open."""
        self._producer.commit_transaction(PATIENCE_S)
        while len(self._read) < self.sent:
            message = self._consumer.poll(PATIENCE_S)
            assert message is not None, f"only {len(self._read)} of {self.sent} records came"
            if message.error() is not None and message.error().code() == ErrorCode.NOT_COORDINATOR:
                self.replace_the_consumer()  # the coordinator moved while a new member asked for its offsets
                continue
            assert message.error() is None, message.error()
            self._read.append(int(message.value() or b""))
        assert self._read == list(range(self.sent))
        wait_until(self._commits, "the group's offset is stored")
        self._producer.begin_transaction()
        self._producer.produce(TOPIC, b"-1")
        assert self._producer.flush(PATIENCE_S) == 0
        self._producer.abort_transaction(PATIENCE_S)
        self._set_keys()
        self._begin()

    def _commits(self) -> bool:
        with suppress(KafkaException):  # the client has yet to find the coordinator
            self._consumer.commit(offsets=self._consumer.position([TopicPartition(TOPIC, 0)]), asynchronous=False)
            return True
        return False

    def _set_keys(self) -> None:
        """By their times these begin a new segment. One key is deleted."""
        for number in range(self.sent, self.sent + EACH):
            key = b"%d" % (number % KEYS)
            value = b"%d" % number if number < self.sent + EACH - 1 else None
            self._keyed.produce(COMPACTED, value, key, timestamp=self._begun_ms + 100 * self.sent)
            self.latest[key] = value
        assert self._keyed.flush(PATIENCE_S) == 0

    def replace_the_consumer(self) -> None:
        """The next one goes on from the group's offset."""
        self._consumer.close()
        self._consumer = self._member()

    def close(self) -> None:
        self._consumer.close()


@pytest.mark.prove  # leadership also changes sides in test_live_migration.py and test_cluster_faults.py
@pytest.mark.timeout(600)
@pytest.mark.parametrize("version", [VERSION, NEWEST])
@pytest.mark.parametrize("controlled_by_moldau", [True, False], ids=["one-of-kafka", "two-of-kafka"])
def test_partition_leadership_moves_between_kafka_and_moldau_brokers(
    tmp_path: Path, controlled_by_moldau: bool, version: str
) -> None:
    with Mixed(tmp_path, controlled_by_moldau=controlled_by_moldau, version=version) as cluster:
        cluster.wait_for_brokers()
        other = cluster.nodes[OTHER]
        make_topic(other.bootstrap, TOPIC, replicas=[[OTHER, CONTROLLER, THIRD]])
        make_topic(other.bootstrap, COMPACTED, configs=COMPACTING, replicas=[[OTHER, CONTROLLER, THIRD]])
        with closing(Traffic(cluster.login("alice"))) as traffic:
            traffic.go_on()
            cluster.hand_over(OTHER)
            traffic.go_on()

            other.kill() if controlled_by_moldau else other.stop()
            cluster.wait_until_led()
            traffic.go_on()

            other.start()
            cluster.hand_over(OTHER)
            traffic.go_on()
            traffic.replace_the_consumer()
            cluster.hand_over(THIRD)
            traffic.go_on()
        check_who_asks_counts(cluster)
        wait_until(lambda: all(len(set(cluster.stored(topic))) == 1 for topic in WHOLE), "all replicas are equal")
        wait_until(lambda: compacted_alike(cluster, traffic), "all replicas are compacted")
        if controlled_by_moldau:
            move_by_kafkas_tool(cluster, tmp_path / "plan.json")
            cluster.nodes[THIRD].stop()
            check_kafkas_tool_reads(cluster.nodes[THIRD], traffic.sent - EACH)


def check_who_asks_counts(cluster: Mixed) -> None:
    """The controller decides by the rights of the client, not by those of the other system's broker between."""
    request = CreateTopicsRequest([CreatableTopic("by-anybody", 1, 1)], 60_000)
    for user, code in (("bob", ErrorCode.TOPIC_AUTHORIZATION_FAILED), ("alice", ErrorCode.NONE)):
        with BrokerPool(Connection.build(None, "", overrides=cluster.login(user), timeout_s=PATIENCE_S)) as brokers:
            assert brokers.node(OTHER).ask(request, CreateTopicsResponse).topics[0].error_code == code


def move_by_kafkas_tool(cluster: Mixed, plan: Path) -> None:
    """A partition goes from Apache Kafka to Moldau, throttled, while records come in."""
    make_topic(cluster.bootstrap, MOVED, replicas=[[OTHER]])
    producer = Producer({**cluster.login("alice"), "enable.idempotence": True})

    def write_parcels() -> None:
        for _ in range(EACH):
            producer.produce(MOVED, b"parcel")
        assert producer.flush(PATIENCE_S) == 0

    write_parcels()
    plan.write_text(json.dumps({"version": 1, "partitions": [{"topic": MOVED, "partition": 0, "replicas": [THIRD]}]}))
    move = "org.apache.kafka.tools.reassign.ReassignPartitionsCommand"
    arguments = ("--bootstrap-server", cluster.bootstrap, "--reassignment-json-file", str(plan))
    run_tool(move, *arguments, "--execute", "--throttle", "10000000")
    write_parcels()
    wait_until(lambda: cluster.partition(MOVED).replica_nodes == [THIRD], "it has moved")
    wait_until(lambda: "is completed" in run_tool(move, *arguments, "--verify"), "the tool knows that")
    wait_until(lambda: cluster.end_offset(MOVED) == 2 * EACH, "all records are there")


def compacted_alike(cluster: Mixed, traffic: Traffic) -> bool:
    """Whether each replica has given up old values, and has the newest of every key."""
    with suppress(FileNotFoundError):  # a segment is just replaced
        replicas = [list(batches.read(stored)) for stored in cluster.stored(COMPACTED)]
        return all(
            len(records) <= EACH + KEYS and {record.key: record.value for record in records} == traffic.latest
            for records in replicas
        )
    return False


def check_kafkas_tool_reads(stopped: BrokerProcess, committed: int) -> None:
    """What Moldau wrote as a leader and copied as a follower."""
    files = ",".join(str(path) for topic in (*WHOLE, COMPACTED) for path in segments(stopped, topic))
    out = run_tool(DUMP, "--deep-iteration", "--print-data-log", "--files", files)
    assert not re.search(r"Found \d|Mismatch|Exception|isvalid: false", out)
    numbers = re.findall(r"keySize: -1 .* payload: (\d+)$", out, re.MULTILINE)
    assert numbers[:committed] == [str(number) for number in range(committed)]
    out = run_tool(DUMP, "--transaction-log-decoder", "--files", ",".join(map(str, segments(stopped, TRANSACTIONS))))
    assert {int(state) for state in re.findall(r'"transactionStatus":(\d)', out)} == set(range(6))  # Empty to aborted


@pytest.mark.parametrize(
    "stopped", [(CONTROLLER, THIRD), *only_in_prove((THIRD, CONTROLLER))], ids=["follower", "controller"]
)
def test_a_node_of_kafka_renews_the_leader_lease(tmp_path: Path, stopped: tuple[int, int]) -> None:
    topic = CreatableTopic(TOPIC, -1, -1, [CreatableReplicaAssignment(0, [OTHER, THIRD])])
    query = FetchRequest(
        topics=[FetchTopic(TOPIC, partitions=[FetchPartition(0)])], stream_queries=[StreamQueryData(b"a")]
    )

    def has_lease() -> bool:
        """Only a leader with a lease gets as far as to find that the topic has no streams."""
        return wire.call(query, FetchResponse, 12).responses[0].partitions[0].error_code == ErrorCode.INVALID_REQUEST

    cluster = Mixed(tmp_path, controlled_by_moldau=False)
    cluster.nodes[OTHER].configs["moldau.cut.off.disconnect.clients"] = "false"  # it is asked as the last node
    with cluster, Wire("127.0.0.1", cluster.nodes[OTHER].port) as wire:
        assert not wire.call(CreateTopicsRequest([topic], 30_000), CreateTopicsResponse, 7).topics[0].error_code
        cluster.wait_in_sync(TOPIC, replicas=2)
        time.sleep(3)  # for the follower to learn of the topic
        cluster.nodes[stopped[0]].kill()
        time.sleep(5)  # longer than a lease
        wait_until(has_lease, "a lease")
        cluster.nodes[stopped[1]].kill()
        wait_until(lambda: not has_lease(), "the end of the lease")

"""A metadata quorum whose voters are Moldau's and Apache Kafka's: each side votes, leads and follows."""

from __future__ import annotations

import socket
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Self

import pytest
from confluent_kafka.admin import AdminClient, NewTopic

from moldau.cli.common.errors import Exit
from moldau.cli.main import run
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.protocol.messages.update_features import (
    FeatureUpdateKey,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from tests.conformance.clustered import Asked, Place
from tests.support import requirements
from tests.support.brokers.cluster import CLUSTER_ID
from tests.support.brokers.kafka_properties import properties
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.brokers.quorum_status import described, ports_of_voters, wait_for_leader, wait_for_voters
from tests.support.metadata import record_kinds
from tests.support.metadata.record_kinds import Stored, image_of, records_in
from tests.support.peer import ApacheKafka, run_tool
from tests.support.waiting import wait_until
from tests.support.wire.connection import Wire

pytestmark = pytest.mark.external

# What both sides know: see docs/migration.md.
FEATURES = ("--feature", "share.version=0", "--feature", "streams.version=0")
SNAPSHOT_BYTES = "metadata.log.max.record.bytes.between.snapshots"

MOLDAU = 1


class KafkaController(ApacheKafka):
    """One of Apache Kafka's controllers, without a broker. Moldau's tool formats its directory."""

    name = "kafka-controller"

    def prepare(self) -> None:
        self._properties_path.write_text(properties(self.configs))
        if not (self.data_dir / "meta.properties").exists():
            joins = () if "controller.quorum.voters" in self.configs else ("--no-initial-controllers",)
            path = str(self._properties_path)
            assert run(["storage", "format", "-t", CLUSTER_ID, "-c", path, *joins, *FEATURES]) == Exit.OK

    def is_ready(self) -> bool:
        with closing(socket.socket()) as probe:
            return probe.connect_ex((self.host, self.port)) == 0


class Quorum:
    """Node 1 is Moldau's, a broker too; nodes 2 and 3 are Apache Kafka's.

    The voters are static, or node 1 begins alone and the others join it.
    """

    def __init__(self, directory: Path, *, static: bool) -> None:
        requirements.need_peer()
        self.ports = ports = {id: free_port() for id in (1, 2, 3)}
        places = {id: f"127.0.0.1:{port}" for id, port in ports.items()}
        shared = {"controller.listener.names": "CONTROLLER", SNAPSHOT_BYTES: "2000"}
        if static:
            shared["controller.quorum.voters"] = ",".join(f"{id}@{place}" for id, place in places.items())
        else:
            shared |= {"controller.quorum.bootstrap.servers": places[1], "controller.quorum.auto.join.enable": "true"}
        ours = {**shared, "node.id": "1", "process.roles": "broker,controller", "moldau.cluster.id": CLUSTER_ID}
        self.moldau = MoldauBroker(directory / "1", ours)
        self.moldau.more_listeners.append(f"CONTROLLER://127.0.0.1:{ports[1]}")
        self.kafkas = []
        for id in (2, 3):
            home = directory / str(id)
            theirs = {
                **shared,
                "node.id": str(id),
                "process.roles": "controller",
                "listeners": f"CONTROLLER://127.0.0.1:{ports[id]}",
                "listener.security.protocol.map": "CONTROLLER:PLAINTEXT",
                "log.dirs": str(home / "data"),
            }
            self.kafkas.append(KafkaController(home, theirs, port=ports[id]))

    def format_ours_by_kafkas_tool(self) -> None:
        """As the only voter."""
        node = self.moldau
        listeners = f"PLAINTEXT://{node.bootstrap},CONTROLLER://127.0.0.1:{self.ports[MOLDAU]}"
        settings = {**node.configs, "listeners": listeners, "log.dirs": str(node.data_dir)}
        path = node.directory.with_suffix(".properties")
        path.write_text(properties(settings))
        run_tool("kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c", str(path), "--standalone", *FEATURES)

    def log_the_voters(self) -> None:
        """Raise kraft.version, once all static voters have told the leader their directories (UpdateRaftVoter)."""
        trial = UpdateFeaturesRequest(30_000, [FeatureUpdateKey("kraft.version", 1, upgrade_type=1)], True)
        with Wire(self.moldau.host, self.moldau.port) as wire:
            wait_until(lambda: wire.call(trial, UpdateFeaturesResponse, 2).error_code == 0, "all voters are known")
        where = ("--bootstrap-server", self.moldau.bootstrap)
        run_tool("org.apache.kafka.tools.FeatureCommand", *where, "upgrade", "--feature", "kraft.version=1")

    def directories_of_voters(self) -> set[bytes]:
        return {voter.replica_directory_id for voter in described(self.ports.values()).current_voters}

    def leader(self, other_than: int = 0) -> int:
        return wait_for_leader(self.ports.values(), other_than)

    def replace(self, leader: int) -> None:
        """End the process that leads, and start it again once another leads."""
        node = self.moldau if leader == MOLDAU else self.kafkas[leader - 2]
        node.kill()
        self.leader(other_than=leader)
        node.start()

    def make_topics(self, *names: str) -> None:
        admin = AdminClient({"bootstrap.servers": self.moldau.bootstrap})
        for made in admin.create_topics([NewTopic(name, 1, 1) for name in names]).values():
            made.result(30)

    def topics(self) -> set[str]:
        return set(AdminClient({"bootstrap.servers": self.moldau.bootstrap}).list_topics(timeout=30).topics)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        for node in (self.moldau, *self.kafkas):
            node.kill()


@pytest.mark.prove  # test_live_migration.py and test_cluster_faults.py also have mixed quorums
def test_quorum_leadership_moves_between_kafka_and_moldau_without_loss(tmp_path: Path) -> None:
    """Whoever leads, the others copy its log and nothing that was committed is lost. Static voters become logged."""
    with Quorum(tmp_path, static=True) as quorum:
        nodes = [quorum.moldau, *quorum.kafkas]
        for node in nodes:
            node.launch()
        for node in nodes:
            node.wait_ready()
        quorum.make_topics("first")
        while (leader := quorum.leader()) != MOLDAU:
            quorum.replace(leader)
        quorum.make_topics("ours")
        wait_for_voters(quorum.ports.values(), 1, 2, 3)
        assert quorum.directories_of_voters() == {bytes(16)}
        quorum.log_the_voters()
        quorum.replace(MOLDAU)
        quorum.make_topics("theirs")
        assert len(quorum.directories_of_voters() - {bytes(16)}) == 3
        assert {"first", "ours", "theirs"} <= quorum.topics()
        # A message that one of them does not expect ends its process.
        assert all(kafka.running for kafka in quorum.kafkas)


@pytest.mark.prove
def test_apache_kafkas_controllers_join(tmp_path: Path) -> None:
    """They begin with our snapshot, become voters, replay every kind of record that we write, and one of them leads."""
    with Quorum(tmp_path, static=False) as quorum:
        moldau = quorum.moldau
        ports = quorum.ports
        login_port = free_port()
        quorum.format_ours_by_kafkas_tool()
        moldau.configs |= record_kinds.SETTINGS
        moldau.more_listeners.append(f"SASL_PLAINTEXT://127.0.0.1:{login_port}")
        moldau.start()
        place = Place({MOLDAU: Asked(moldau.host, moldau.port, ports[MOLDAU])}, CLUSTER_ID, 0)
        own_topics = [record_kinds.write_all(place, login_port, "for-the-snapshot")]
        names = fill_until_snapshot(quorum, Stored(moldau.data_dir), "early")

        epoch = described(ports.values()).leader_epoch
        moldau.kill()
        Stored(moldau.data_dir).leave_transaction_open(epoch)
        del moldau.configs[SNAPSHOT_BYTES]  # the others get the rest from the log
        moldau.start()
        own_topics.append(record_kinds.write_all(place, login_port, "for-the-log"))
        for kafka in quorum.kafkas:
            kafka.launch()
        for kafka in quorum.kafkas:
            kafka.wait_ready()
        try:
            wait_for_voters(ports.values(), 1, 2, 3)
        finally:  # Kafka logs nothing here, so say whether it gave up on a record
            assert all(kafka.running for kafka in quorum.kafkas), "a controller of Apache Kafka has exited"
        standby = Stored(quorum.kafkas[0].data_dir)
        names += fill_until_snapshot(quorum, standby, "late")
        ours, *_, theirs = standby.snapshots()

        moldau.kill()
        quorum.leader(other_than=MOLDAU)
        ports[MOLDAU] = free_port()  # a voter that moves tells the leader
        moldau.more_listeners[0] = f"CONTROLLER://127.0.0.1:{ports[MOLDAU]}"
        moldau.start()
        wait_until(lambda: ports_of_voters(ports.values()) == ports, "the leader knows the new address")
        quorum.make_topics("theirs")
        wait_until(lambda: "theirs" in quorum.topics(), "our broker has replayed what Kafka's controller committed")
        assert {*names, *own_topics, "theirs"} <= quorum.topics()
        # A record that one of them cannot replay ends its process.
        assert all(kafka.running for kafka in quorum.kafkas)

    replayed = [entry for entry in Stored(moldau.data_dir).log() if ours <= entry.last_offset < theirs]
    assert {type(record) for record in records_in(replayed)} >= record_kinds.WRITTEN
    # What Apache Kafka made of it all is what we make of it, also what it does not know.
    image = image_of(standby.snapshot(theirs))
    assert without_original_orders(image) == without_original_orders(image_of([*standby.snapshot(ours), *replayed]))
    assert [image.config(ResourceType.TOPIC, name) for name in own_topics] == [record_kinds.OWN_SETTINGS] * 2


def without_original_orders(image: MetadataImage) -> MetadataImage:
    """Only our snapshots keep a partition's last reassignment, and the order that its replicas had before."""
    topics = [
        topic._replace(
            partitions=tuple(partition._replace(original=(), last_move=None) for partition in topic.partitions)
        )
        for topic in image.topics_by_id.values()
    ]
    by_name = {topic.name: topic for topic in topics}
    by_id = {topic.id: topic for topic in topics}
    return replace(image, topics_by_name=by_name, topics_by_id=by_id)


def fill_until_snapshot(quorum: Quorum, stored: Stored, prefix: str) -> list[str]:
    """Make topics until a node has a snapshot with all that was before them."""
    end = described(quorum.ports.values()).high_watermark
    names: list[str] = []

    def has_snapshot() -> bool:
        names.append(f"{prefix}-{len(names)}")
        quorum.make_topics(names[-1])
        return max(stored.snapshots(), default=0) >= end

    wait_until(has_snapshot, "there is a new snapshot")
    return names

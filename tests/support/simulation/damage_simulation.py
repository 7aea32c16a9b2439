"""Power cuts of a whole cluster, after which one disk is damaged at a position that a seed chooses.

The brokers are those of `replica_simulation`. The controller's decisions are real here: registration, fencing, ISR
changes, directory assignments and the comparison of log ends. Writers use every acks level all the time, and the nodes
return in any order, within the controller's wait. No record that was acknowledged with acks=all may be lost.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from contextlib import suppress

from moldau.core.log.config import LogConfig
from moldau.core.log.recovery.checkpoint_files import MetaProperties, encode_meta_properties
from moldau.core.log.segments.damage import DamagedSegment
from moldau.core.metadata.brokers import broker_registration
from moldau.core.metadata.brokers.broker_registration import ControllerTakeover
from moldau.core.metadata.brokers.broker_state import BrokerControlState, epoch_problem
from moldau.core.metadata.brokers.directory_assignment import decide_directories
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.features import ELIGIBLE_REPLICAS_VERSION, LOG_ENDS, SUPPORTED
from moldau.core.metadata.image.metadata_image import NO_LEADER, MetadataImage, PartitionImage
from moldau.core.metadata.partitions.isr_updates import decide_alter_partition
from moldau.core.metadata.partitions.leader_elections import ElectionType, decide_elections
from moldau.core.metadata.partitions.log_comparison import LogComparisons
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.batch import Record, RecordBatch, build_batch
from moldau.core.protocol.messages.alter_partition import AlterPartitionRequest, AlterPartitionResponse
from moldau.core.protocol.messages.assign_replicas_to_dirs import AssignReplicasToDirsRequest
from moldau.core.protocol.messages.broker_registration import BrokerRegistrationRequest, Feature, Listener
from moldau.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from moldau.core.protocol.stored.metadata import FeatureLevelRecord
from moldau.core.replication.partition import Partition
from moldau.core.server.dispatch.outcomes import CloseConnection
from tests.support.faults.memory_files import MemoryFiles
from tests.support.metadata.images import EMPTY, replayed, transition_records, with_topics
from tests.support.simulation.replica_simulation import LISTENER, TOPIC, Node, Simulation

NODES = (1, 2, 3)
WAIT_MS = 600_000  # longer than any node stays away
PARTITION_DIRECTORY = f"/data/{TOPIC}-0"


def directory_id(node_id: int) -> bytes:
    return bytes([node_id] * 16)


class SoleReplicaDamaged(Exception):
    """The new leader found a corrupt batch that its followers still need, and no other replica is eligible."""


class RealController:
    """The controller's pure decisions, over an image that only replay changes."""

    def __init__(self, world: DamageSimulation) -> None:
        self._world = world
        self._image = replayed(EMPTY, [FeatureLevelRecord(name=ELIGIBLE_REPLICAS_VERSION, feature_level=1)])
        self.comparisons = LogComparisons(WAIT_MS)
        self._takeover: ControllerTakeover | None = None
        for node_id in NODES:
            self.register(node_id)
            self.unfence(node_id)
        self._image = with_topics(NewTopic(TOPIC, assignments=[(0, list(NODES))]), image=self._image)
        self.topic_id = self._image.topics_by_name[TOPIC].id

    @property
    def state(self) -> PartitionImage:
        return self._image.topics_by_name[TOPIC].partitions[0]

    @property
    def epochs(self) -> dict[int, int]:
        return {broker.id: broker.epoch for broker in self._image.brokers.values()}

    @property
    def fenced(self) -> set[int]:
        return {broker.id for broker in self._image.brokers.values() if broker.fenced}

    def image(self) -> MetadataImage:
        return self._image

    def publish(self) -> None:
        for node in self._world.nodes.values():
            if node.alive:
                node.images.append(self._image)

    def _settings(self, _image: MetadataImage, _topic: str) -> LogConfig:
        return self._world.config

    def _replay(self, records: Iterable[MetadataRecord]) -> None:
        if new := list(records):
            self._image = replayed(self._image, new)
            self.publish()

    def register(self, node_id: int) -> int:
        """A new process, which has crashed if there was one before."""
        request = BrokerRegistrationRequest(
            node_id,
            EMPTY.cluster_id,
            self._world.dice.randbytes(16),
            listeners=[Listener(LISTENER, f"node-{node_id}", node_id, 0)],
            features=[Feature(name, *levels) for name, levels in {**SUPPORTED, **LOG_ENDS}.items()],
            log_dirs=[directory_id(node_id)],
        )
        self._replay(
            broker_registration.restart_partition_changes(self._image, request, self._settings, self._takeover)
        )
        record = broker_registration.registration_record(self._image, request, self._image.offset + 1)
        self._replay([record])
        return record.broker_epoch

    def fence(self, node_id: int) -> None:
        self._replay(transition_records(self._image, node_id, BrokerControlState.FENCED, self._settings))

    def unfence(self, node_id: int) -> None:
        self._replay(transition_records(self._image, node_id, BrokerControlState.UNFENCED, self._settings))

    def heartbeat(self, node: Node) -> None:
        """A running broker is unfenced, and reports its log ends."""
        if node.id in self.fenced:
            self.unfence(node.id)
        self.comparisons.record(node.id, node.epoch, node.replicas.log_ends.report())
        now_ms = self._world.clock.monotonic_ms()
        self._replay(self.comparisons.elections(self._image, [(self.topic_id, 0)], self._settings, now_ms))

    def fail_over(self) -> None:
        """Another controller becomes active, and knows only the metadata."""
        self.comparisons = LogComparisons(WAIT_MS)
        self._takeover = ControllerTakeover(self._image, heard=self._running())

    def _running(self) -> set[tuple[int, int]]:
        return {(node.id, node.epoch) for node in self._world.nodes.values() if node.alive}

    def elect_uncleanly(self) -> None:
        """What the log tells an operator to do when the only eligible replica has lost records."""
        wanted = [(TOPIC, [0])]
        best_leader = self.comparisons.best_leader
        self._replay(decide_elections(self._image, wanted, ElectionType.UNCLEAN, self._settings, best_leader).records)

    def reassign(self, _replicas: tuple[int, ...]) -> None:
        """The partition stays on all nodes."""

    def assign_directory(self, request: AssignReplicasToDirsRequest) -> None:
        if epoch_problem(self._image, request.broker_id, request.broker_epoch) is None:
            self._replay(decide_directories(self._image, request, self._settings).records)

    def alter_partition(self, request: AlterPartitionRequest) -> AlterPartitionResponse:
        if (problem := epoch_problem(self._image, request.broker_id, request.broker_epoch)) is not None:
            return AlterPartitionResponse(error_code=problem.code)
        decision = decide_alter_partition(self._image, request, 3, self._settings)
        self._replay(decision.records)
        return AlterPartitionResponse(topics=decision.answer)


class DamageSimulation(Simulation):
    """See the module. `damaged` counts the disks on which something was destroyed, `stops` the operator's elections."""

    def __init__(self, seed: int, *, min_isr: int) -> None:
        self.damaged = self.stops = 0
        super().__init__(seed, min_isr=min_isr)

    def start_controller(self) -> RealController:
        for node_id, disk in self.disks.items():
            format_directory(disk, node_id)
        return RealController(self)

    def step(self) -> None:
        node = self.nodes[self.dice.choice(NODES)]
        at = self.dice.random()
        if at < 0.05:
            self.heartbeat(node)
        elif at < 0.10:
            self.write_in_haste(acks=self.dice.choice((0, 1)))
        else:
            super().step()

    def calm(self) -> None:
        for node in self.nodes.values():
            self.heartbeat(node)
        super().calm()

    def heartbeat(self, node: Node) -> None:
        if node.alive and node.image is not None:
            self.controller.heartbeat(node)

    def write_in_haste(self, acks: int) -> None:
        """A writer that does not wait for the replicas appends as soon as anybody leads. Its records may be lost."""
        leader = self.nodes.get(self.controller.state.leader)
        if leader is not None and leader.alive and leader.image is not None:
            parts = [PartitionProduceData(0, build_batch([Record(0, self.clock.wall_ms(), None, b"hasty")]))]
            topics = [TopicProduceData(topic_id=self.controller.topic_id, partition_data=parts)]
            request = ProduceRequest(None, acks, 5000, topics)

            def send() -> None:
                with suppress(CloseConnection):  # how a writer with acks=0 hears of an error
                    leader.handle(request, lambda _response: None)

            leader.loop.calls.append(send)

    def steps(self, most: int) -> None:
        for _ in range(self.dice.randrange(most)):
            self.step()

    def power_cut(self) -> None:
        """All nodes lose power, one disk is damaged, and they return one after the other."""
        dice = self.dice
        for node_id in NODES:
            self.crash(node_id, power=True)
        if len(self.controller.state.isr) > 1:  # otherwise one replica may be all that has some records
            self.damage(dice.choice(NODES))
        self.controller.fail_over()
        for node_id in dice.sample(NODES, dice.randint(0, 3)):  # the controller notices some of them, or none
            self.controller.fence(node_id)
        for node_id in dice.sample(NODES, 3):
            if dice.random() < 0.1:
                self.controller.fail_over()
            self.restart(node_id)
            self.steps(dice.choice((1, 100, 1000)))
            for absent in NODES:
                if not self.nodes[absent].alive and absent not in self.controller.fenced and dice.random() < 0.7:
                    self.controller.fence(absent)
            self.steps(dice.choice((1, 100, 1000)))

    def recover(self) -> None:
        """Let the cluster heal. With min.insync.replicas=1 it may have stopped for an operator instead."""
        for _ in range(100):
            self.calm()
        state = self.controller.state
        if self.config.min_insync_replicas == 1 and state.leader == NO_LEADER:
            self.stops += 1
            self.controller.elect_uncleanly()
        elif self.config.min_insync_replicas == 1 and state.isr == (state.leader,) and self.leader.log.damage:
            self.stops += 1
            raise SoleReplicaDamaged
        self.heal()

    def run_power_cuts(self, count: int) -> None:
        """Work, power cuts and recoveries. Raises AssertionError if a record is lost."""
        for _ in range(count):
            self.steps(3000)
            acknowledged = dict(self.acknowledged)
            self.power_cut()
            try:
                self.recover()
            except SoleReplicaDamaged:
                self.check_followers_have(acknowledged)
                return
        self.check()

    def check_followers_have(self, acknowledged: dict[int, bytes]) -> None:
        logs = [node.log for node in self.nodes.values() if node is not self.leader]
        batches = [RecordBatch(batch) for log in logs for batch in log.batches(log.start_offset, log.written_offset)]
        held = {(batch.base_offset, next(iter(batch.records())).value) for batch in batches}
        assert held >= acknowledged.items(), "an acknowledged record is lost"

    def remember(self, partition: Partition, upto: int) -> None:
        with suppress(DamagedSegment):  # a consumer would get an error here, until the replica is repaired
            super().remember(partition, upto)

    def compared(self, batch: bytes) -> bytes:
        """No checksum covers the leader epoch. A wrong one in an old batch goes unnoticed, and changes no record."""
        return batch[:12] + bytes(4) + batch[16:]

    def in_harmony(self) -> bool:
        """Also reads every replica, so that corrupt batches are found and repaired before the next disk fails."""
        if not super().in_harmony():
            return False
        for node in self.nodes.values():
            with suppress(DamagedSegment):
                deque(node.log.batches(node.log.start_offset, node.log.written_offset), maxlen=0)
        return not any(node.replicas.repairs.problem(node.log) for node in self.nodes.values())

    def damage(self, node_id: int) -> None:
        """Flip a byte of a segment, truncate a segment, or remove one."""
        dice = self.dice
        disk = self.disks[node_id]
        names = sorted(disk.list(PARTITION_DIRECTORY)) if disk.exists(PARTITION_DIRECTORY) else []
        segments = [f"{PARTITION_DIRECTORY}/{name}" for name in names if name.endswith(".log")]
        segments = [path for path in segments if disk.read_file(path)]
        if not segments:
            return
        path = dice.choice((segments[-1], dice.choice(segments)))
        content = bytearray(disk.read_file(path))
        position = dice.randrange(len(content))
        kind = dice.random()
        if kind < 0.6:
            content[position] ^= 1 << dice.randrange(8)
            disk.write_file(path, bytes(content))
        elif kind < 0.9:
            disk.write_file(path, bytes(content[:position]))
        else:
            disk.unlink(path)
            disk.sync_directory(PARTITION_DIRECTORY)
        self.damaged += 1


def format_directory(disk: MemoryFiles, node_id: int) -> None:
    disk.make_directory("/data")
    meta = MetaProperties(EMPTY.cluster_id, node_id, directory_id(node_id))
    disk.write_file("/data/meta.properties", encode_meta_properties(meta))
    disk.sync_directory("/")

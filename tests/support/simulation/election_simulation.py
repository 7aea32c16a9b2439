"""In-sync replicas and elections of one partition, in an order that a seed chooses.

The real part is the controller's: registration, heartbeats, fencing, AlterPartition, elections, reassignment, each over
a `MetadataImage` that only replay changes. Replicas are modelled: a log is a list, a leader counts who has what, and
metadata reaches each broker late. A broker may die at any moment, or be fenced though it lives. It may lose the end of
its log, and be back before anybody noticed; no second broker fails until that is known: two may lose records by right.

What must hold is in `_check_metadata`, `_lead` and `settle`.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode
from moldau.core.log.config import LogConfig
from moldau.core.metadata.brokers import broker_registration, broker_state
from moldau.core.metadata.brokers.broker_state import BrokerControlState, MetadataOffsets
from moldau.core.metadata.brokers.heartbeat_manager import BrokerSession
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.features import ELIGIBLE_REPLICAS_VERSION
from moldau.core.metadata.image.metadata_image import NO_LEADER, MetadataImage, PartitionImage
from moldau.core.metadata.partitions import leader_changes, partition_reassignment
from moldau.core.metadata.partitions.isr_updates import decide_alter_partition
from moldau.core.metadata.partitions.partition_reassignment import ReassignmentTarget
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.messages.alter_partition import (
    AlteredPartition,
    AlteredTopic,
    AlterPartitionRequest,
    BrokerState,
)
from moldau.core.protocol.messages.broker_heartbeat import BrokerHeartbeatRequest
from moldau.core.protocol.messages.broker_registration import BrokerRegistrationRequest, Feature
from moldau.core.protocol.stored.metadata import FeatureLevelRecord
from tests.support.metadata.images import EMPTY, replayed, transition_records, with_topics

BROKERS = (1, 2, 3, 4)


class Entry(NamedTuple):
    """A record, and the epoch of the leader that took it."""

    epoch: int
    value: int


@dataclass
class Leading:
    """What a leader knows. `asked`: in-sync replicas that the controller has not confirmed: they count, too.

    It asks for nothing else until that is answered, or newer metadata says what became of it.
    """

    epoch: int
    partition_epoch: int
    in_sync: frozenset[int]
    start: int  # where its epoch begins: who has less may lack what earlier leaders committed
    ends: dict[int, tuple[int, int]] = field(default_factory=dict)  # log end, and the broker's epoch that said so
    asked: tuple[BrokerState, ...] = ()
    high_watermark: int = 0


@dataclass
class Replica:
    """One broker's process and its log, which outlives it."""

    id: int
    log: list[Entry] = field(default_factory=list)
    alive: bool = False
    starts: int = 0
    epoch: int = -1
    seen: MetadataImage = EMPTY
    leading: Leading | None = None
    stopped_cleanly: int = -1  # the epoch of the start that ended in order


class Broken(AssertionError):
    """An invariant does not hold."""


class Simulation:
    """`run` some steps, then `settle`. Raises Broken."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._keeps_eligible = self._random.random() < 0.5
        durability = "synced" if seed % 4 == 3 else "page-cache"
        self._config = LogConfig(min_insync_replicas=self._random.choice((1, 2)), durability=durability)
        self._replicas = {id: Replica(id) for id in BROKERS}
        self._image = EMPTY
        self._acknowledged: list[Entry] = []
        self._led: dict[int, int] = {}  # who led in which epoch
        self._shorter: Replica | None = None  # who lost the end of its log, and the controller does not know
        self._values = 0
        self.acknowledged = self.elections = 0
        if self._keeps_eligible:
            self._replay([FeatureLevelRecord(name=ELIGIBLE_REPLICAS_VERSION, feature_level=1)])
        for replica in self._replicas.values():
            self._start(replica)
            self._beat(replica)
        self._image = with_topics(NewTopic("t", assignments=[(0, [1, 2, 3])]), image=self._image)
        self._topic = self._image.topics_by_name["t"].id

    # -- the schedule

    def run(self, steps: int) -> None:
        """Let things happen."""
        happenings = (
            (self._produce, 12),
            (self._fetch, 30),
            (self._see, 12),
            (self._ask, 12),
            (self._beat, 8),
            (self._die, 1),
            (self._start, 4),
            (self._expire, 1),
            (self._leave, 1),
            (self._prefer, 1),
            (self._reassign, 1),
            (self._restart, 2),
        )
        # Each seed has its own mixture: some faults only show where others are rare.
        weights = [weight * self._random.choice((0.2, 1, 1, 4)) for _, weight in happenings]
        what = self._random.choices([each for each, _ in happenings], weights, k=steps)
        for happening in what:
            happening(self._random.choice(list(self._replicas.values())))

    def settle(self) -> None:
        """Everybody returns; then the leader has every acknowledged record."""
        for _ in range(6):
            for replica in self._replicas.values():
                self._start(replica)
                self._see(replica)
                self._beat(replica)
                self._see(replica)
        leader = self._partition.leader
        if leader == NO_LEADER:
            raise Broken(f"nobody leads, though all brokers are there: {self._partition}")
        self._check_complete(self._replicas[leader])

    # -- the metadata

    @property
    def _partition(self) -> PartitionImage:
        return self._image.topics_by_name["t"].partitions[0]

    def _settings(self, _image: MetadataImage, _topic: str) -> LogConfig:
        return self._config

    def _replay(self, records: Iterable[MetadataRecord]) -> None:
        new = list(records)
        if new:
            self._image = replayed(self._image, new)
            if "t" in self._image.topics_by_name:
                self._check_metadata()

    def _check_metadata(self) -> None:
        state = self._partition
        if state.leader == NO_LEADER:
            return
        broker = self._image.brokers.get(state.leader)
        if broker is None or broker.fenced:
            raise Broken(f"broker {state.leader} leads and is fenced: {state}")
        if state.leader not in state.isr:
            raise Broken(f"broker {state.leader} leads and is not in sync: {state}")

    # -- brokers

    def _notice(self, replica: Replica | None = None) -> None:
        """Something is to happen to another broker than the one with the shorter log: that one is fenced first."""
        shorter = self._shorter
        if shorter is not None and shorter is not replica:
            self._shorter = None
            self._expire(shorter)

    def _start(self, replica: Replica) -> None:
        if replica.alive:
            return
        self._notice(replica)
        self._shorter = None
        replica.alive = True
        replica.starts += 1
        request = BrokerRegistrationRequest(
            replica.id,
            EMPTY.cluster_id,
            bytes([replica.id, replica.starts % 256, replica.starts // 256, *[7] * 13]),
            features=[Feature("metadata.version", 0, 30), Feature(ELIGIBLE_REPLICAS_VERSION, 0, 1)],
            log_dirs=[bytes([replica.id] * 16)],
            previous_broker_epoch=replica.stopped_cleanly,
        )
        problem = broker_registration.registration_problem(self._image, request, heard=True)
        if problem is not None:
            raise Broken(f"broker {replica.id} cannot return: {problem}")
        self._replay(broker_registration.restart_partition_changes(self._image, request, self._settings))
        record = broker_registration.registration_record(self._image, request, self._image.offset + 1)
        self._replay([record])
        replica.epoch = record.broker_epoch
        replica.stopped_cleanly = -1

    def _die(self, replica: Replica) -> None:
        """Kill it. Unless it syncs, it may lose the end of its log while another in-sync replica lives."""
        if not replica.alive:
            return
        self._notice()
        others = [self._replicas[id] for id in self._partition.isr if id != replica.id]
        if not self._config.durable and any(other.alive for other in others) and self._random.random() < 0.6:
            del replica.log[self._random.randint(0, len(replica.log)) :]
            self._shorter = replica
        self._stop(replica)

    def _restart(self, replica: Replica) -> None:
        """Kill it, and have it back before anybody noticed."""
        if replica.alive:
            self._die(replica)
            self._start(replica)
            self._beat(replica)

    def _stop(self, replica: Replica) -> None:
        replica.alive = False
        replica.leading = None
        replica.seen = EMPTY

    def _expire(self, replica: Replica) -> None:
        """Its session is over, whether it lives or not."""
        self._notice(replica)
        self._shorter = None
        if not self._image.brokers[replica.id].fenced:
            self._replay(transition_records(self._image, replica.id, BrokerControlState.FENCED, self._settings))

    def _beat(self, replica: Replica) -> None:
        self._heartbeat(replica, wants_to_stop=False)

    def _leave(self, replica: Replica) -> None:
        self._notice()
        for _ in range(3):
            if self._heartbeat(replica, wants_to_stop=True) is BrokerControlState.SHUTDOWN_NOW:
                replica.stopped_cleanly = replica.epoch
                self._stop(replica)
                return

    def _heartbeat(self, replica: Replica, *, wants_to_stop: bool) -> BrokerControlState | None:
        broker = self._image.brokers[replica.id]
        if not replica.alive or broker.epoch != replica.epoch:
            return None
        request = BrokerHeartbeatRequest(replica.id, replica.epoch, self._image.offset, want_shut_down=wants_to_stop)
        standing = MetadataOffsets(self._image.offset, self._image.offset)
        state = broker_state.next_state(self._image, request, BrokerSession(0), standing)
        if state is not broker_state.state_of(broker):
            self._replay(transition_records(self._image, replica.id, state, self._settings))
        return state

    def _prefer(self, _replica: Replica) -> None:
        self._replay(leader_changes.elect_preferred(self._image, self._settings))

    def _reassign(self, _replica: Replica) -> None:
        self._notice()
        wanted = None if self._random.random() < 0.3 else self._random.sample(BROKERS, self._random.choice((2, 3)))
        asked = [ReassignmentTarget("t", 0, wanted)]
        self._replay(partition_reassignment.decide_reassignments(self._image, asked, self._settings).records)

    # -- replicas

    def _see(self, replica: Replica) -> None:
        """The newest metadata reaches a broker."""
        if not replica.alive:
            return
        replica.seen = self._image
        state = self._partition
        leading = replica.leading
        if state.leader != replica.id or self._image.brokers[replica.id].epoch != replica.epoch:
            replica.leading = None
        elif leading is None or leading.epoch != state.leader_epoch:
            self._lead(replica)
        elif state.partition_epoch > leading.partition_epoch:
            leading.partition_epoch, leading.in_sync = state.partition_epoch, frozenset(state.isr)
            leading.asked = ()

    def _lead(self, replica: Replica) -> None:
        state = self._partition
        self.elections += 1
        if self._led.setdefault(state.leader_epoch, replica.id) != replica.id:
            raise Broken(f"two leaders in epoch {state.leader_epoch}")
        self._check_complete(replica)
        replica.leading = Leading(state.leader_epoch, state.partition_epoch, frozenset(state.isr), len(replica.log))

    def _check_complete(self, replica: Replica) -> None:
        if replica.log[: len(self._acknowledged)] != self._acknowledged:
            raise Broken(
                f"broker {replica.id} leads without acknowledged records: it has {len(replica.log)} of "
                f"{len(self._acknowledged)}; {self._partition}"
            )

    def _produce(self, replica: Replica) -> None:
        """Most clients know who leads by now."""
        if self._random.random() < 0.8:
            replica = self._replicas.get(self._partition.leader, replica)
        if replica.alive and replica.leading is not None:
            self._values += 1
            replica.log.append(Entry(replica.leading.epoch, self._values))
            self._advance(replica, replica.leading)

    def _fetch(self, follower: Replica) -> None:
        """A follower asks whom it believes to lead, and so says how far it is; then it takes some records."""
        if not follower.alive or "t" not in follower.seen.topics_by_name:
            return
        state = follower.seen.topics_by_name["t"].partitions[0]
        leader = self._replicas.get(state.leader)
        if leader is None or leader is follower or not leader.alive or follower.id not in state.replicas:
            return
        leading = leader.leading
        if leading is None or leading.epoch != state.leader_epoch:
            return
        shared = 0
        while shared < min(len(follower.log), len(leader.log)) and follower.log[shared] == leader.log[shared]:
            shared += 1
        del follower.log[shared:]
        leading.ends[follower.id] = (shared, follower.epoch)
        self._advance(leader, leading)
        follower.log += leader.log[shared : shared + self._random.randint(0, 3)]

    def _advance(self, leader: Replica, leading: Leading) -> None:
        """What all have that may be in sync is committed, if they are enough."""
        if self._keeps_eligible and len(leading.in_sync) < self._config.min_insync_replicas:
            return
        counted = (leading.in_sync | {each.broker_id for each in leading.asked}) - {leader.id}
        end = min((leading.ends.get(id, (0, 0))[0] for id in counted), default=len(leader.log))
        end = min(end, len(leader.log))
        if end > leading.high_watermark:
            leading.high_watermark = end
            if len(leading.in_sync) >= self._config.min_insync_replicas and end > len(self._acknowledged):
                if leader.log[: len(self._acknowledged)] != self._acknowledged:
                    raise Broken(f"broker {leader.id} commits beside what was acknowledged")
                self._acknowledged = leader.log[:end]
                self.acknowledged = end

    def _ask(self, leader: Replica) -> None:
        """A leader reports who is in sync: who has all that is committed, and by chance somebody is too slow."""
        leading = leader.leading
        if not leader.alive or leading is None:
            return
        if self._partition.removing:
            self._notice(leader)  # a reassignment that completes takes a log away, as a second failure would
        if not leading.asked:
            slow = self._random.choice((None, None, *self._replicas))
            least = max(leading.high_watermark, leading.start)
            caught_up = [
                BrokerState(id, epoch)
                for id, (end, epoch) in leading.ends.items()
                if end >= least and id not in (slow, leader.id) and id in self._partition.replicas
            ]
            leading.asked = (BrokerState(leader.id, leader.epoch), *caught_up)
        part = AlteredPartition(
            0, leading.epoch, new_isr_with_epochs=list(leading.asked), partition_epoch=leading.partition_epoch
        )
        request = AlterPartitionRequest(leader.id, leader.epoch, [AlteredTopic(self._topic, [part])])
        if broker_state.epoch_problem(self._image, leader.id, leader.epoch) is not None:
            return
        decision = decide_alter_partition(self._image, request, 3, self._settings)
        self._replay(decision.records)
        told = decision.answer[0].partitions[0]
        if told.error_code == ErrorCode.NONE and self._random.random() < 0.7:  # else the answer is lost
            leading.partition_epoch, leading.in_sync = told.partition_epoch, frozenset(told.isr)
            leading.asked = ()
            self._advance(leader, leading)
        elif told.error_code == ErrorCode.INELIGIBLE_REPLICA:
            leading.asked = ()  # of all errors only this one says that the request was never carried out

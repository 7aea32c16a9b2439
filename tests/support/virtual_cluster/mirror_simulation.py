"""Runs a mirror's whole life from a seed, with faults in both clusters and on the link between them.

The second site mirrors the first, is promoted, receives records of its own, and is then mirrored back. TOPIC has
idempotent and transactional producers, and never loses a record at its source. LOSSY_TOPIC is trimmed, recreated and
given new partitions, and has unclean elections.

`python -m tests.support.virtual_cluster.mirror_simulation SEED` replays a schedule with the brokers' logs.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from functools import partial
from typing import Any

from moldau.client.mirrors.promotion import PromotionBlocked, promote
from moldau.core.protocol.batch import Record, RecordBatch, build_batch
from moldau.core.protocol.messages.alter_partition_reassignments import (
    AlterPartitionReassignmentsRequest,
    ReassignablePartition,
    ReassignableTopic,
)
from moldau.core.protocol.messages.create_partitions import CreatePartitionsRequest, CreatePartitionsTopic
from moldau.core.protocol.messages.delete_records import (
    DeleteRecordsPartition,
    DeleteRecordsRequest,
    DeleteRecordsTopic,
)
from moldau.core.protocol.messages.elect_leaders import ElectLeadersRequest
from moldau.core.protocol.messages.produce import PartitionProduceData, ProduceRequest, TopicProduceData
from moldau.core.protocol.mirrors import COPYING, STOPPED
from tests.support.virtual_cluster.clients import (
    TIMEOUT_MS,
    TOPIC,
    Broken,
    Client,
    IdempotentProducer,
    Ledger,
    TransactionalProducer,
)
from tests.support.virtual_cluster.cluster_simulation import disturb
from tests.support.virtual_cluster.sites import ATTEMPTS_MAX, Site, SiteControl

log = logging.getLogger("simulation")

LOSSY_TOPIC = "clicks"
LOSSY_CONFIGS = {"unclean.leader.election.enable": "true", "min.insync.replicas": "1"}
TOPICS = (TOPIC, LOSSY_TOPIC)
PARTITIONS_MAX = 3

Key = tuple[bytes, int]  # topic id, partition


class History:
    """What the leaders of one partition have committed. An unclean election can replace batches."""

    def __init__(self) -> None:
        self.previous: dict[bytes, bytes | None] = {}  # each batch, and the batch before it if that is known
        self.by_end: dict[int, bytes] = {}
        self.start = self.epoch = 0  # the highest log start offset and leader epoch
        self.has_lost = False
        self._watermarks: dict[Any, int] = {}  # by leader replica
        self._last: dict[Any, bytes] = {}

    def note(self, leader: Any) -> None:
        """Add the batches that a leader has committed since the last call."""
        self.start = max(self.start, leader.log.start_offset)
        if leader.leader_epoch > self.epoch:
            self.epoch = leader.leader_epoch
            self.has_lost |= leader.log.end_offset < max(self.by_end, default=0)
        seen = self._watermarks.get(leader, 0)
        if seen < leader.high_watermark:
            self._watermarks[leader] = leader.high_watermark
            for batch in leader.log.batches(seen, leader.high_watermark):
                self.previous.setdefault(batch, self._last.get(leader))
                self.has_lost |= self.by_end.setdefault(_end(batch), batch) != batch
                self._last[leader] = batch


class BusySite(Site):
    """A site with producers and an operator. `histories` has what it has committed as a source."""

    def __init__(self, seed: int, beside: Site | None = None) -> None:
        super().__init__(seed, 3, beside, {"min.insync.replicas": "2"})
        self.histories: dict[Key, History] = defaultdict(History)

    def look(self) -> None:
        for machine in self.machines.values():
            replicas = getattr(machine.broker, "replicas", None)
            for topic in TOPICS if replicas else ():
                for leader in replicas.by_name.get(topic, ()):
                    if leader is not None and not leader.closed and not leader.log.config.mirror:
                        self.histories[leader.topic_id, leader.index].note(leader)

    def logs(self) -> Iterator[Any]:
        """Yield the logs of all running replicas of the two topics."""
        for broker, topic, index in itertools.product(self.brokers(), TOPICS, range(PARTITIONS_MAX)):
            if (replica := broker.replicas.replica(topic, index)) is not None:
                yield replica.log

    def leaders(self) -> list[Any]:
        return list(filter(None, itertools.starmap(self.leader, itertools.product(TOPICS, range(PARTITIONS_MAX)))))

    def start_producers(self) -> None:
        self.wait("a leader", lambda: self.leader(TOPIC))
        self.ledger = Ledger()
        self.ledger.topic_id = self.leader(TOPIC).topic_id
        for kind in (IdempotentProducer, IdempotentProducer, TransactionalProducer):
            self.clients.append(producer := self.client(kind))
            producer.start(partial(producer.live, 0))
        self.clients.append(writer := self.client(Client))
        writer.start(partial(self._write_lossy_topic, writer))

    async def _write_lossy_topic(self, client: Client) -> None:
        while not self.ledger.stopping:
            for broker in self.brokers():
                for leader in filter(None, broker.replicas.by_name.get(LOSSY_TOPIC, ())):
                    records = [Record(at, client.clock.wall_ms(), None, self.random.randbytes(8)) for at in range(3)]
                    parts = [PartitionProduceData(leader.index, build_batch(records))]
                    topics = [TopicProduceData(topic_id=leader.topic_id, partition_data=parts)]
                    await client.ask(broker.replicas.node_id, ProduceRequest(None, 1, 1000, topics))
            await asyncio.sleep(self.random.choice((0.05, 0.4)))

    def move_replicas(self) -> None:
        replicas = self.random.sample(list(self.machines), self.random.choice((2, 3)))
        moved = ReassignableTopic(self.random.choice(TOPICS), [ReassignablePartition(0, replicas)])
        self.ask(self.admin.anybody(), AlterPartitionReassignmentsRequest(TIMEOUT_MS, topics=[moved]))
        self.ask(self.admin.anybody(), ElectLeadersRequest(topic_partitions=None, timeout_ms=TIMEOUT_MS))

    def trim(self) -> None:
        """Delete records up to an offset that is often inside a batch."""
        for broker in self.brokers():
            if leader := broker.replicas.get(LOSSY_TOPIC, 0):
                part = DeleteRecordsPartition(0, max(0, leader.high_watermark - self.random.randrange(12)))
                self.ask(broker.replicas.node_id, DeleteRecordsRequest([DeleteRecordsTopic(LOSSY_TOPIC, [part])], 100))

    def add_partitions(self) -> None:
        growth = CreatePartitionsTopic(LOSSY_TOPIC, self.random.randint(2, PARTITIONS_MAX), None)
        self.ask(self.admin.anybody(), CreatePartitionsRequest([growth], TIMEOUT_MS))

    def recreate(self) -> None:
        self.delete_topic(LOSSY_TOPIC)
        self.create_topic(LOSSY_TOPIC, 1, 2, LOSSY_CONFIGS)

    def elect_unclean(self) -> None:
        """Stop a follower until it is out of sync, and then let it replace its leader."""
        leader = self.leader(LOSSY_TOPIC)
        if leader is not None and leader.in_sync is not None:
            for id in sorted(leader.in_sync.replicas, key=lambda id: id not in leader.in_sync.followers)[-2:]:
                self.start()
                self.machines[id].stop(power=False)
                self.run(4500)


class MirrorWorld:
    """The two sites. `seen` counts what has happened, so that a mirror that always stops does not pass."""

    def __init__(self, seed: int) -> None:
        self.source = BusySite(seed)
        self.copy = BusySite(seed, self.source)
        self.random, self.network = self.source.random, self.source.network
        self.network.losses = min(self.network.losses, 0.01)
        self.seen: Counter[str] = Counter()
        self.source.pause = self.copy.pause = self._pause
        self.source.timeline.watch = self.source.look
        self.source.timeline.watch_every = 1
        self._faults_left = 0  # how many of the next pauses may have a fault
        self._is_source_lost = False
        self._first_ends: dict[Key, int] = {}  # where the first committed batch of each copy ends

    # -- faults

    def _pause(self, ms: float) -> None:
        """Pass some time while an operator waits. After the last fault, everything is repaired."""
        if self._faults_left:
            self._faults_left -= 1
            disturb(self.random.choice((self.source, self.copy, self.copy)), self.random.random())
        else:
            self.network.cut.clear()
            self.source.start()
            self.copy.start()
        if self._is_source_lost:
            self.copy.cut_from(self.source)
        self.copy.run(ms)

    def _cut_link(self) -> None:
        share = self.random.choice((0.3, 1))
        for pair in itertools.product(self.source.machines, self.copy.machines):
            if self.random.random() < share:
                self.network.cut.add(self.random.choice((pair, pair[::-1])))

    def _disturb(self, steps: int) -> None:
        source = self.source
        copy = self.copy
        random = self.random
        changes = (source.trim, source.trim, source.add_partitions, source.recreate, source.elect_unclean)
        self.network.calm = False
        for _ in range(steps):
            if random.random() < 0.5:
                disturb(random.choice((source, copy)), random.random())
            else:
                fault = random.choice((*changes, source.move_replicas, copy.move_replicas, self._cut_link))
                log.info("FAULT %s", fault.__name__)
                fault()
            copy.run(random.choice((20, 100, 400, 1000, 2500)))

    # -- what must hold

    def _check_replicas(self) -> None:
        """Check that every replica of the copy has a run of batches that the source has committed in this order."""
        for stored in self.copy.logs():
            history = self.source.histories[stored.topic_id, stored.partition]
            batches = _batches(stored)
            key = stored.topic_id, stored.partition
            if batches and _end(batches[0]) <= stored.committed_offset:
                self._first_ends.setdefault(key, _end(batches[0]))
            if stored.start_offset > min(history.start, self._first_ends.get(key, history.start)):
                raise Broken(f"{stored.directory} has skipped the offsets below {stored.start_offset}")
            if not all(batch in history.previous for batch in batches):
                raise Broken(f"{stored.directory} has a batch that the source has not committed")
            for before, batch in itertools.pairwise(batches):
                # Nobody can detect a divergence once the source has deleted all the records that differ.
                is_foreign = history.previous[batch] not in (None, before) and history.start < _end(before)
                if is_foreign or RecordBatch(batch).base_offset != _end(before):
                    raise Broken(f"{stored.directory} does not continue its history at offset {_end(before)}")

    def _lacking(self) -> list[Any]:
        """Return the source's leaders whose logs differ from their copies."""

        def is_copied(original: Any) -> bool:
            ours = self.copy.leader(original.topic, original.index)
            if ours is None or (ours.topic_id, ours.high_watermark) != (original.topic_id, original.log.end_offset):
                return False
            # On the way back, the copy also lacks the records that it deleted while it was the source.
            start = max(site.histories[ours.topic_id, ours.index].start for site in (self.source, self.copy))
            return _batches(ours.log, start) == _batches(original.log, start)

        return [original for original in self.source.leaders() if not is_copied(original)]

    def _repair(self) -> None:
        """Check that each stop has a cause, and delete the topics that must be copied again."""
        status = self.copy.status()
        for report in status.partitions:
            ours = self.copy.leader(report.topic, report.partition)
            if report.state == STOPPED and ours is not None and ours.high_watermark == report.copied_offset:
                history = self.source.histories[ours.topic_id, ours.index]
                own = self.copy.histories[ours.topic_id, ours.index]
                has_own_records = any(batch not in history.previous for batch in own.previous)
                if not (history.has_lost or history.start > ours.log.end_offset or has_own_records):
                    raise Broken(f"a partition has stopped without a cause: {report}")
                self.seen["stopped on the way back" if has_own_records else "stopped"] += 1
        for topic in status.conflicts:
            log.info("REPAIR %s", topic)
            self.seen["copied again"] += 1
            self.copy.delete_topic(topic)
            self._first_ends.clear()
            self._pause(2000)

    def _catch_up(self) -> None:
        """Wait until the copy equals the source, which must be idle."""
        for _ in range(ATTEMPTS_MAX // 5):
            self._repair()
            status = self.copy.status()
            # A delayed request can delete the source's topic a second time.
            parts = [part for part in status.partitions if self.source.leader(part.topic)]
            if not self._lacking() and all((part.state, part.lag) == (COPYING, 0) for part in parts):
                self.seen["caught up"] += len(parts)
                return
            self._pause(500)
        raise Broken(f"the copy does not catch up: {status}")

    # -- the phases

    def mirror(self, steps: int) -> None:
        source = self.source
        copy = self.copy
        self._pause(1000)
        source.create_topic(TOPIC, 1, 3, {})
        source.create_topic(LOSSY_TOPIC, 1, 2, LOSSY_CONFIGS)
        source.start_producers()
        source.run(1500)
        if self.random.random() < 0.5:
            source.trim()
        copy.wait("all brokers", lambda: len(copy.brokers()) == copy.size)
        copy.mirror(source)
        copy.wait("the topics", lambda: all(map(copy.leader, TOPICS)))
        for _ in range(steps):
            self._disturb(1)
            self._check_replicas()

    def promote_cleanly(self) -> None:
        """Stop the producers, and promote while the copy is still behind."""
        self.copy.alter({"max.bytes.per.second": "1"})
        self.source.run(500)
        self.source.settle()
        self._check_replicas()
        self.network.calm, self._faults_left = False, self.random.randrange(12)
        self.copy.cut_from(self.source)
        self.copy.alter({"max.bytes.per.second": "20000"})
        control = SiteControl(self.copy)

        def status():
            # A timed-out attempt to set the low rate can arrive late, and overwrite the higher rate.
            mirrors = [mirror for broker in self.copy.brokers() for mirror in broker.mirrors.running.values()]
            if any(mirror.source.config.bytes_per_second == 1 for mirror in mirrors):
                self.copy.alter({"max.bytes.per.second": "20000"})
            return self.copy.status()

        control.status = status
        while True:
            try:
                promote(control, force=False, quiet_s=0.3)
                break
            except PromotionBlocked as error:
                control.wait(0.2, [str(error)])
                self._repair()
        self._settle()
        self._check_replicas()
        if lacking := self._lacking():
            raise Broken(f"the promotion has lost records of {[leader.log.directory for leader in lacking]}")

    def promote_by_force(self) -> None:
        """Promote while the source's producers are writing. Settling fails if a transaction stays open."""
        self._is_source_lost, self._faults_left = self.random.random() < 0.7, self.random.randrange(8)
        self._pause(20)
        promote(SiteControl(self.copy), force=True)
        self._is_source_lost = False
        self._settle()

    def _settle(self) -> None:
        self._faults_left = 0
        self._pause(0)
        self.source.settle()
        self.copy.settle()

    def mirror_back(self, steps: int) -> None:
        """Write to the promoted site, whose producer ids repeat those of its source, and mirror it back."""
        self.source, self.copy = source, copy = self.copy, self.source
        source.timeline.watch = source.look
        copy.ledger = Ledger()
        promoted_at = source.leader(TOPIC).log.end_offset
        old_ids = _producer_ids(source.leader(TOPIC).log, 0)
        if self.random.random() < 0.3:
            for machine in source.machines.values():
                machine.stop(power=True)
            source.start()
        source.start_producers()
        self._disturb(steps)
        copy.mirror(source)
        self._disturb(steps)
        source.settle()
        self.seen["colliding producers"] += len(old_ids & _producer_ids(source.leader(TOPIC).log, promoted_at))
        self._faults_left = self.random.randrange(4)
        while self._faults_left:
            self._pause(500)
            self._repair()
        self._pause(0)
        source.settle()
        self._catch_up()
        copy.settle()


def _end(batch: bytes) -> int:
    header = RecordBatch(batch)
    return header.base_offset + header.last_offset_delta + 1


def _batches(stored: Any, start: int = 0) -> list[bytes]:
    return list(stored.batches(start, stored.written_offset))


def _producer_ids(stored: Any, start: int) -> set[int]:
    return {RecordBatch(batch).producer_id for batch in _batches(stored, start)}


def run(seed: int) -> Counter[str]:
    """Run one schedule, and return what has happened in it. Odd seeds force the promotion."""
    world = MirrorWorld(seed)
    try:
        world.mirror(steps=8)
        log.info("PROMOTION")
        if seed % 2:
            world.promote_by_force()
        else:
            world.promote_cleanly()
        log.info("THE WAY BACK")
        world.mirror_back(steps=2)
    finally:
        world.source.close()
        world.copy.close()
    return world.seen


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(message)s")
    log.info("%s", run(int(sys.argv[1])))

"""The transactional half of a broker in one process: handlers, coordinators, partitions and logs, on a memory disk.

All of it is the product's own; the sessions before it, the threads behind it and the clock are the test's. A restart
finds what the disk has, after the end of the process or after a loss of power.
"""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any, cast

from moldau.core.base.errors import Refusal
from moldau.core.base.pending import Pending
from moldau.core.config.broker_config import BrokerConfig
from moldau.core.coordinators.group.config import OFFSETS_TOPIC, GroupConfig
from moldau.core.coordinators.group.coordinator import GroupCoordinator
from moldau.core.coordinators.transaction.config import TRANSACTIONS_TOPIC, TransactionConfig
from moldau.core.coordinators.transaction.coordinator import TransactionCoordinator
from moldau.core.log.config import LogConfig
from moldau.core.log.log_dirs.log_manager import LogManager
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.batch import CONTROL, RecordBatch
from moldau.core.replication.partition import Partition
from moldau.core.replication.replica_manager import ReplicaManager
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.services.transactions.marker_writer import TxnMarkerWriter
from moldau.core.services.transactions.partition_verification import PartitionVerifier
from moldau.core.services.transactions.producer_ids import ProducerIdManager
from tests.support.log.log_rig import LogRig
from tests.support.metadata.images import EMPTY, with_topics

TOPIC = "t"
PARTITIONS = 3
# The coordinator's topic first: at a start it knows of transactions before their partitions are there.
IMAGE = with_topics(NewTopic(TRANSACTIONS_TOPIC, 2, 1), NewTopic(OFFSETS_TOPIC, 1, 1), NewTopic(TOPIC, PARTITIONS, 1))
LOG = LogConfig()
IDS_AT_ONCE = 3


class TransactionServer:
    """See the module. Nothing moves by itself: `turn`, `sync` and `pass_time` do it."""

    def __init__(self) -> None:
        self.rig = LogRig()
        self.rig.files = self.rig.disk  # no single call fails here: half of the way to the disk
        self.rig.kill()
        self._starts = 0
        self._ids_given = 0
        self._start()

    def _start(self) -> None:
        self._starts += 1
        rig = self.rig
        clock = self.rig.clock
        self.replicas = ReplicaManager(1, LogManager([rig.directory]), lambda _image, _name: LOG)
        self.groups = GroupCoordinator(GroupConfig(), clock, lambda: "", self._soon)
        image = _since(IMAGE, self._starts)
        writer = TxnMarkerWriter(self.replicas, self.groups, clock, lambda: image, self._soon)
        ids = ProducerIdManager(self._allocate)
        self.transactions = TransactionCoordinator(
            TransactionConfig(), clock, self._soon, ids.next, writer.write, writer.order
        )
        self.replicas.on_became_leader = self._led
        self.groups.on_image(image, EMPTY)
        self.transactions.on_image(image)
        self.replicas.apply(image, None)
        services = SimpleNamespace(
            config=BrokerConfig(),
            clock=clock,
            controller=SimpleNamespace(image=image),
            replicas=self.replicas,
            groups=self.groups,
            transactions=self.transactions,
            producer_ids=ids,
            cold_reads=None,
            admissions=PartitionVerifier(self.transactions, lambda: True),
        )
        self.context = RequestContext(cast(Any, services), "PLAINTEXT", "127.0.0.1", ("127.0.0.1", 9092))

    def _soon(self, call: Callable[[], None]) -> None:
        self.rig.calls.append(call)

    def _allocate(self) -> Pending[range | Refusal]:
        """Blocks of producer ids, of which a restart wastes what is left."""
        given: Pending[range | Refusal] = Pending()
        self._ids_given += IDS_AT_ONCE
        given.complete(range(self._ids_given - IDS_AT_ONCE, self._ids_given))
        return given

    def _led(self, partition: Partition) -> None:
        if partition.topic == OFFSETS_TOPIC:
            self.groups.on_partition_led(partition.index, partition)
        elif partition.topic == TRANSACTIONS_TOPIC:
            self.transactions.on_partition_led(partition.index, partition)

    # What happens

    def pass_time(self, ms: int) -> None:
        self.rig.clock.advance(ms)
        now_ms = self.rig.clock.monotonic_ms()
        for each in (self.replicas, self.groups, self.transactions):
            each.tick(now_ms)

    def settle(self) -> None:
        """All that is under way comes to its end."""
        self.rig.settle()

    def die(self, power: int | None = None) -> None:
        """The process ends, or with the power, which tears what was not synced by the seed `power`; then a new one."""
        if power is None:
            self.rig.kill()
        else:
            self.rig.crash(power)
        self._start()

    # What can be seen

    def partition(self, index: int, topic: str = TOPIC) -> Partition:
        found = self.replicas.get(topic, index)
        assert found is not None
        return found

    def stable(self, index: int, offset: int = 0) -> list[tuple[int, bytes]]:
        """What a consumer with read_committed makes of the log from `offset` on: offsets and values."""
        partition = self.partition(index)
        upto = partition.last_stable_offset
        starts = [each for segment in partition.log.segments for each in segment.aborted.since(offset)]
        starts.sort()
        aborted: set[int] = set()
        found: list[tuple[int, bytes]] = []
        for stored in partition.log.batches(offset, upto):
            batch = RecordBatch(stored)
            while starts and starts[0].first_offset <= batch.base_offset:
                aborted.add(starts.pop(0).producer_id)
            if batch.attributes & CONTROL:
                aborted.discard(batch.producer_id)
            elif batch.producer_id not in aborted:
                found += [(batch.base_offset + at, each.value or b"") for at, each in enumerate(batch.records())]
        return found


def _since(image: MetadataImage, epoch: int) -> MetadataImage:
    """The image with this epoch of all leaders: it rises with each start."""
    topics = [
        topic._replace(partitions=tuple(each._replace(leader_epoch=epoch) for each in topic.partitions))
        for topic in image.topics_by_id.values()
    ]
    by_id = {topic.id: topic for topic in topics}
    by_name = {topic.name: topic for topic in topics}
    return MetadataImage(cluster_id=image.cluster_id, brokers=image.brokers, topics_by_id=by_id, topics_by_name=by_name)

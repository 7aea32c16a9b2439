"""What a broker reports of its logs while their partitions have no leader."""

from __future__ import annotations

from moldau.core.log.log_dirs.log_manager import LogManager
from moldau.core.log.segments.damage import DamageKind, missing_records
from moldau.core.metadata.image.metadata_image import NO_LEADER, MetadataImage, PartitionImage, TopicImage
from moldau.core.protocol.messages.broker_heartbeat import UNUSABLE_LOG, EpochStart, ReplicaLogEnd
from moldau.core.replication.isr.log_ends import LogEndReporter
from tests.support.log.log_rig import TOPIC_ID, LogRig, append


class Restarted:
    """Broker 1 after a crash, with three records in two epochs."""

    def __init__(self) -> None:
        self.rig = rig = LogRig()
        append(rig.log(), [b"a", b"b"], epoch=0)
        append(rig.log(), [b"c"], epoch=2)
        rig.settle()
        self.reporter = LogEndReporter(1, LogManager([rig.crash()]))
        self.heartbeats = 0
        self.reporter.on_leaderless = self._count_heartbeat
        self._image: MetadataImage | None = None

    def _count_heartbeat(self) -> None:
        self.heartbeats += 1

    def sees(self, leader: int, epoch: int, isr: tuple = (), replicas: tuple = (1, 2)) -> list[ReplicaLogEnd]:
        topic = TopicImage("orders", TOPIC_ID, (PartitionImage(leader, epoch, 0, replicas, isr),))
        before = self._image
        self._image = MetadataImage(topics_by_id={TOPIC_ID: topic})
        self.reporter.apply(self._image, before)
        return self.reporter.report()


def test_a_log_is_reported_while_it_has_no_leader_and_at_once() -> None:
    broker = Restarted()
    expected = ReplicaLogEnd(TOPIC_ID, 0, 3, 3, epochs=[EpochStart(0, 0), EpochStart(2, 2)])
    assert broker.sees(NO_LEADER, 3) == broker.sees(NO_LEADER, 3) == [expected]
    assert broker.heartbeats == 1
    assert broker.sees(2, 4, isr=(2,)) == []


def test_a_replica_is_confirmed_only_by_joining_the_isr_of_a_leader() -> None:
    broker = Restarted()
    assert not broker.sees(NO_LEADER, 3, isr=(1,))[0].confirmed
    broker.sees(2, 4, isr=(2,))
    assert not broker.sees(NO_LEADER, 5)[0].confirmed
    assert broker.rig.directory.unconfirmed
    broker.sees(2, 6, isr=(2, 1))
    assert broker.sees(NO_LEADER, 7)[0].confirmed
    assert not broker.rig.directory.unconfirmed


def test_an_only_replica_has_nothing_to_compare() -> None:
    broker = Restarted()
    assert broker.sees(NO_LEADER, 3, replicas=(1,)) == []
    assert not broker.rig.directory.unconfirmed


def test_known_damage_is_reported() -> None:
    broker = Restarted()
    broker.rig.log().mark_damaged("a corrupt batch")
    assert broker.sees(NO_LEADER, 3)[0].damaged
    broker.rig.log().mark_missing(missing_records(DamageKind.TAIL, 3, 5))
    assert broker.reporter.report()[0].end_offset == UNUSABLE_LOG

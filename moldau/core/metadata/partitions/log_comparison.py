"""Elects the leader of a leaderless partition by comparing the logs of its replicas.

After a crash, a damaged batch above the last checkpoint looks like an incomplete write, and recovery truncates the log
there. The replica may thus have lost committed records, but still be eligible. If it became the leader, it would make
intact replicas truncate their logs too. To prevent this, brokers report their log end offsets in their heartbeats while
a partition has no leader. The controller uses these rules:

1. An eligible replica that has been in sync since its last crash is "confirmed", and is elected at once.
2. Otherwise, wait until all eligible replicas and at least two replicas in total have reported, or until a timeout.
3. Choose the longest eligible log. It has all committed records if any eligible replica is intact.
4. If an ineligible replica has all records of that log and more, choose that replica instead.

A replica with known damage comes last, because its followers could not copy past the damage.

After a recovery of the quorum, the list of eligible replicas may be outdated. The controller then waits for all
replicas and elects the newest log.

The reports are kept in memory only. Each heartbeat repeats them, so a new controller gets them too.
"""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from moldau.core.metadata.image.metadata_image import NO_LEADER, MetadataImage, PartitionImage, TopicImage
from moldau.core.metadata.partitions.partition_change import (
    LeaderCandidates,
    PartitionTarget,
    TopicConfigLookup,
    build_partition_change,
    election_rules,
    reports_log_ends,
)
from moldau.core.metadata.quorum_recovery import awaits_first_leader
from moldau.core.protocol.messages.broker_heartbeat import UNUSABLE_LOG, ReplicaLogEnd
from moldau.core.protocol.stored.metadata import PartitionChangeRecord

log = logging.getLogger("moldau.metadata")

WAIT_CONFIG = "moldau.leader.recovery.wait.ms"

PartitionKey = tuple[bytes, int]  # topic id, partition


class Comparison(NamedTuple):
    """The result of comparing the logs of a partition's replicas.

    `leader` is the best replica so far. `awaited` has the absent replicas that might have more records. `doubtful` is
    true if the best replica may lack committed records held by an absent replica.

    If no eligible replica can lead, `unclean_leader` is the replica whose election would lose the fewest records.
    """

    leader: int = NO_LEADER
    awaited: tuple[int, ...] = ()
    unclean_leader: int = NO_LEADER
    doubtful: bool = False


def compare_logs(image: MetadataImage, partition: PartitionImage, ends: Mapping[int, ReplicaLogEnd]) -> Comparison:
    """Choose the leader of a leaderless partition by comparing its replicas' reported log ends."""
    candidates = LeaderCandidates(image)
    eligible = partition.isr or partition.eligible or partition.last_known_eligible[:1]
    if recovered := awaits_first_leader(partition):
        eligible = (*eligible, *partition.last_known_eligible)
    usable: dict[int, ReplicaLogEnd] = {}
    absent: list[int] = []
    for replica in partition.replicas:
        broker = image.brokers.get(replica)
        if broker is None:
            continue
        if not reports_log_ends(broker):
            if replica in eligible and candidates.may_lead(partition, replica):
                return Comparison(replica)
        elif not broker.live or replica not in ends:
            absent.append(replica)
        elif candidates.may_lead(partition, replica) and ends[replica].end_offset != UNUSABLE_LOG:
            usable[replica] = ends[replica]

    def last_position(replica: int) -> tuple[int, int]:
        return _last_epoch(usable[replica]), usable[replica].end_offset

    present = [replica for replica in usable if replica in eligible]
    if not present:
        if any(replica in eligible and candidates.may_lead(partition, replica) for replica in absent):
            return Comparison()  # wait: an eligible replica is running, but has not reported yet
        return Comparison(unclean_leader=max(usable, key=last_position, default=NO_LEADER))
    if recovered:
        newest = max(usable, key=lambda replica: (last_position(replica), not usable[replica].damaged))
        return Comparison(newest, tuple(absent), doubtful=bool(absent))
    present = [replica for replica in present if not usable[replica].damaged] or present
    if confirmed := [replica for replica in present if usable[replica].confirmed]:
        return Comparison(confirmed[0])

    longest = max(present, key=lambda replica: usable[replica].end_offset)
    longer = [
        replica for replica in usable if not usable[replica].damaged and _extends(usable[replica], usable[longest])
    ]
    leader = max(longer, key=last_position, default=longest)
    awaited = absent if len(usable) == 1 else [replica for replica in absent if replica in eligible]
    doubtful = len(present) == 1 and any(replica in eligible for replica in absent)
    return Comparison(leader, tuple(awaited), doubtful=doubtful)


def _last_epoch(end: ReplicaLogEnd) -> int:
    return end.epochs[-1].epoch if end.epochs else -1


def _extends(longer: ReplicaLogEnd, shorter: ReplicaLogEnd) -> bool:
    """Return whether the log `longer` has all records of `shorter`, and more.

    If two logs have a record with the same offset and leader epoch, they are identical up to that record.
    """
    if longer.end_offset <= shorter.end_offset:
        return False
    if not shorter.end_offset:
        return True
    begun = [entry.epoch for entry in longer.epochs if entry.start_offset < shorter.end_offset]
    return bool(begun) and begun[-1] == _last_epoch(shorter)


class _BrokerReport(NamedTuple):
    broker_epoch: int
    ends: dict[PartitionKey, ReplicaLogEnd]


class _Wait(NamedTuple):
    leader_epoch: int
    deadline_ms: int


class LogComparisons:
    """Collects the log ends that brokers report, and elects leaders for leaderless partitions."""

    def __init__(self, wait_ms: int) -> None:
        self._wait_ms = wait_ms
        self._reports: dict[int, _BrokerReport] = {}
        self._waits: dict[PartitionKey, _Wait] = {}

    def record(self, broker_id: int, broker_epoch: int, ends: Sequence[ReplicaLogEnd]) -> None:
        """Store the log ends from a broker's latest heartbeat, replacing its previous report."""
        if ends:
            self._reports[broker_id] = _BrokerReport(broker_epoch, {(end.topic_id, end.partition): end for end in ends})
        else:
            self._reports.pop(broker_id, None)

    def best_leader(self, image: MetadataImage, topic: TopicImage, index: int) -> int:
        """Return the replica with the best reported log for an unclean election, or NO_LEADER."""
        comparison = self._compare(image, topic, index)
        return comparison.unclean_leader if comparison.leader == NO_LEADER else comparison.leader

    def overdue(self, now_ms: int) -> list[PartitionKey]:
        """Return the partitions that have waited long enough for their absent replicas."""
        return [key for key, wait in self._waits.items() if wait.deadline_ms <= now_ms]

    def elections(
        self, image: MetadataImage, keys: Collection[PartitionKey], settings: TopicConfigLookup, now_ms: int
    ) -> Iterator[PartitionChangeRecord]:
        """Yield the records that elect leaders for these partitions.

        Skip a partition that still waits for a replica.
        """
        for key in keys:
            topic = image.topics_by_id.get(key[0])
            index = key[1]
            if topic is None or not 0 <= index < len(topic.partitions):
                self._waits.pop(key, None)
                continue
            comparison = self._compare(image, topic, index)
            if comparison.awaited and self._keeps_waiting(topic, index, comparison, now_ms):
                continue
            self._waits.pop(key, None)
            if comparison.leader != NO_LEADER:
                target = PartitionTarget(leader=comparison.leader, doubtful=comparison.doubtful)
                rules = election_rules(image, topic, settings)
                record = build_partition_change((topic, index), target, LeaderCandidates(image), rules)
                if record is not None:
                    yield record

    def _compare(self, image: MetadataImage, topic: TopicImage, index: int) -> Comparison:
        """Compare the log ends that a leaderless partition's replicas reported in this leader epoch."""
        partition = topic.partitions[index]
        if partition.leader != NO_LEADER:
            return Comparison()
        ends: dict[int, ReplicaLogEnd] = {}
        for replica in partition.replicas:
            report = self._reports.get(replica)
            broker = image.brokers.get(replica)
            if report is None or broker is None or report.broker_epoch != broker.epoch:
                continue
            end = report.ends.get((topic.id, index))
            # Logs cannot change while there is no leader, so a report from this leader epoch is still valid.
            if end is not None and end.leader_epoch == partition.leader_epoch:
                ends[replica] = end
        return compare_logs(image, partition, ends)

    def _keeps_waiting(self, topic: TopicImage, index: int, comparison: Comparison, now_ms: int) -> bool:
        """Return whether an election should still wait for absent replicas. Start the wait if needed."""
        key = (topic.id, index)
        leader_epoch = topic.partitions[index].leader_epoch
        awaited = ", ".join(map(str, comparison.awaited))
        recovered = awaits_first_leader(topic.partitions[index])
        why = "has the newest log after the quorum's recovery" if recovered else "restarted after a crash"
        wait = self._waits.get(key)
        if wait is None or wait.leader_epoch != leader_epoch:
            wait = self._waits[key] = _Wait(leader_epoch, now_ms + self._wait_ms)
            log.info(
                "%s-%d: broker %d %s; waiting up to %d ms (%s) to compare its log with broker %s",
                topic.name,
                index,
                comparison.leader,
                why,
                self._wait_ms,
                WAIT_CONFIG,
                awaited,
            )
        if now_ms < wait.deadline_ms:
            return True
        log.warning(
            "%s-%d: broker %s did not return within %d ms (%s). Broker %d %s and now leads: records that exist only "
            "on the absent replicas may be lost",
            topic.name,
            index,
            awaited,
            self._wait_ms,
            WAIT_CONFIG,
            comparison.leader,
            why,
        )
        return False

"""Handles AlterPartitionReassignments and UnregisterBroker.

    Moving a partition from brokers 1, 2, 3 to brokers 4, 2, 3:
    begin       replicas 4, 2, 3, 1   adding 4   removing 1     4 copies the partition
    complete    replicas 4, 2, 3                                when 4 is in sync

A reassignment that needs no copying completes at once. A new request for a partition that is already moving continues
from its current state. Cancelling restores the original replicas in their original order, which also restores the
preferred leader.
"""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter
from typing import NamedTuple

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.brokers import departed_brokers
from moldau.core.metadata.decision import Decision, MetadataRecord
from moldau.core.metadata.image.metadata_image import OPERATOR, MetadataImage, PartitionImage, ResourceType, TopicImage
from moldau.core.metadata.partitions import leader_changes
from moldau.core.metadata.partitions.partition_change import (
    LeaderCandidates,
    PartitionTarget,
    TopicConfigLookup,
    build_partition_change,
    default_settings,
    election_rules,
)
from moldau.core.metadata.topics import placement_constraints
from moldau.core.metadata.topics.replica_placer import replicas_problem
from moldau.core.metadata.topics.topic_creation import TOO_MANY_PARTITIONS
from moldau.core.metadata.topics.topic_records import OPERATIONS_MAX
from moldau.core.placement.model import Goal
from moldau.core.protocol.stored.metadata import (
    MoveDetails,
    PartitionChangeRecord,
    ReplicaDeparture,
    UnregisterBrokerRecord,
)

DEPARTURES_MAX = 8  # how many of its former brokers a partition remembers
NO_REASSIGNMENT = Refusal(ErrorCode.NO_REASSIGNMENT_IN_PROGRESS)


class ReassignmentTarget(NamedTuple):
    """The target replicas of a partition, preferred leader first; None cancels the reassignment.

    `details` has the balancer's goal, reason, size and traffic.
    """

    topic: str
    partition: int
    replicas: Sequence[int] | None
    details: MoveDetails | None = None


def decide_reassignments(
    image: MetadataImage,
    wanted: Sequence[ReassignmentTarget],
    settings: TopicConfigLookup = default_settings,
    *,
    factor_may_change: bool = True,
    wall_ms: int | None = None,
) -> Decision[list[Refusal | None]]:
    """Start or cancel reassignments, with one result each. A rejected one does not affect the others.

    With `wall_ms`, each record says when and why its reassignment began.
    """
    records: dict[tuple[bytes, int], MetadataRecord] = {}
    outcomes: list[Refusal | None] = []
    for target in wanted:
        record = _reassign(image, target, settings, factor_may_change=factor_may_change)
        if isinstance(record, PartitionChangeRecord):
            if len(records) >= OPERATIONS_MAX:
                outcomes.append(TOO_MANY_PARTITIONS)
                continue
            if wall_ms is not None and target.replicas is not None:
                state = image.topics_by_id[record.topic_id].partitions[record.partition_id]
                record.move = [_details(image, state, list(target.replicas), target.details, wall_ms)]
            records[record.topic_id, record.partition_id] = record  # the last request for a partition wins
        outcomes.append(record if isinstance(record, Refusal) else None)
    return Decision(list(records.values()), outcomes)


def _details(
    image: MetadataImage, state: PartitionImage, after: list[int], given: MoveDetails | None, wall_ms: int
) -> MoveDetails:
    """Return the details to store with a reassignment: its reason, start time and brokers.

    `given` comes from the balancer, and is None for an operator's move. An operator's move is normally pinned, which
    means that the balancer does not undo it. Two kinds of move are not pinned: moves that only add replicas, and moves
    that only take replicas off cordoned or stopped brokers.
    """
    before = list(state.original or state.replicas)
    if given is None:
        left = [image.brokers.get(id) for id in before if id not in after]
        leaves_usable = any(old is not None and old.live and old.accepts_new_replicas for old in left)
        is_pinned = leaves_usable or sorted(before) == sorted(after)
        given = MoveDetails(OPERATOR, "an operator's reassignment", is_pinned=is_pinned)
    departures = dict(state.last_move.departures if state.last_move else ())
    if Goal.DISK <= given.goal < Goal.LEADERS:
        departures |= {id: wall_ms for id in before if id not in after}
    latest = [ReplicaDeparture(*left) for left in sorted(departures.items(), key=itemgetter(1))[-DEPARTURES_MAX:]]
    sizes = (given.size, given.traffic)
    return MoveDetails(given.goal, given.reason, wall_ms, before, after, *sizes, given.is_pinned, departures=latest)


def _reassign(
    image: MetadataImage, wanted: ReassignmentTarget, settings: TopicConfigLookup, *, factor_may_change: bool
) -> PartitionChangeRecord | Refusal | None:
    """Return the record that starts or cancels one reassignment.

    Return an error if the request is rejected, and None if nothing changes.
    """
    name, index, replicas, _ = wanted
    topic = image.topics_by_name.get(name)
    if topic is None:
        return Refusal(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"Unable to find a topic named {name}.")
    if not 0 <= index < len(topic.partitions):
        return Refusal(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION, f"Unable to find partition {name}:{index}.")
    state = topic.partitions[index]
    if replicas is None:
        return _cancel(image, topic, index, settings)
    problem = replicas_problem(image, replicas, len(replicas))
    new = set(replicas) - set(state.replicas)
    problem = problem or placement_constraints.constraint_problem(
        image, image.config(ResourceType.TOPIC, name), sorted(new)
    )
    if problem is not None:
        return Refusal(ErrorCode.INVALID_REPLICA_ASSIGNMENT, problem)
    before = len(set(state.replicas) - set(state.removing))
    if not factor_may_change and len(replicas) != before:
        text = f"The replication factor is changed from {before} to {len(replicas)}"
        return Refusal(ErrorCode.INVALID_REPLICATION_FACTOR, text)
    return build_partition_change(
        (topic, index), _target(state, replicas), LeaderCandidates(image), election_rules(image, topic, settings)
    )


def _target(state: PartitionImage, wanted: Sequence[int]) -> PartitionTarget:
    """Return a partition's state at the start of a reassignment. `wanted` has the requested replicas.

    Replicas that were still being added and are no longer wanted are dropped, unless that would leave the ISR empty.
    """
    dropped = set(state.adding) - set(wanted)
    left = [replica for replica in state.isr if replica not in dropped]
    if not left:
        dropped = set()
        left = list(state.isr)
    had = set(state.replicas) - set(state.adding)
    removing = sorted(set(state.replicas) - set(wanted) - dropped)
    adding = sorted(set(wanted) - had)
    return PartitionTarget(in_sync=left, replicas=[*wanted, *removing], adding=adding, removing=removing)


def _cancel(
    image: MetadataImage, topic: TopicImage, index: int, settings: TopicConfigLookup
) -> PartitionChangeRecord | Refusal | None:
    """Cancel a reassignment: return the record that restores the original replicas, or an error."""
    state = topic.partitions[index]
    if not state.adding and not state.removing:
        return NO_REASSIGNMENT
    rules = election_rules(image, topic, settings)
    replicas = [replica for replica in state.replicas if replica not in state.adding]
    # Restore the original order if it is known. Snapshots from Apache Kafka or an earlier release do not store it.
    if sorted(state.original) == sorted(replicas):
        replicas = list(state.original)
    in_sync = [replica for replica in state.isr if replica not in state.adding]
    if not in_sync and not rules.unclean:
        text = (
            f"Unable to revert partition assignment for {topic.name}:{index} because it would require an unclean "
            "leader election."
        )
        return Refusal(ErrorCode.INVALID_REPLICA_ASSIGNMENT, text)
    target = PartitionTarget(in_sync=in_sync or replicas[:1], replicas=replicas, adding=(), removing=())
    return build_partition_change((topic, index), target, LeaderCandidates(image), rules, rules.choice)


def decide_unregistration(
    image: MetadataImage, broker_id: int, own_id: int, settings: TopicConfigLookup = default_settings
) -> Decision[Refusal | None]:
    """Unregister a broker. It loses its leaderships, and leaves every ISR that has another member."""
    broker = image.brokers.get(broker_id)
    if broker is None:
        text = f"Broker ID {broker_id} is not currently registered"
        return Decision([], Refusal(ErrorCode.BROKER_ID_NOT_REGISTERED, text))
    if broker_id == own_id:
        return Decision([], Refusal(ErrorCode.INVALID_REQUEST, f"Broker {broker_id} is still running: stop it first."))
    records: list[MetadataRecord] = list(leader_changes.remove_from_isrs(image, broker_id, settings, lost=True))
    records.append(UnregisterBrokerRecord(broker_id=broker_id, broker_epoch=broker.epoch))
    records += departed_brokers.unregistration_records(image, broker)
    return Decision(records, None)

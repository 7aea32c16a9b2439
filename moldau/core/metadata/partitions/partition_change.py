"""Builds the record that changes one partition's leader, ISR, ELR (KIP-966) or replicas.

The rules are those of Kafka's PartitionChangeBuilder. A leader comes from the ISR, or from the ELR if the ISR is empty.
An unclean election can lose records, so the topic's config or an operator must allow it.

Moldau adds one rule. An ISR member that replaces a current leader is elected at once. Any other eligible candidate may
have lost records in a crash. If its log can be compared with another replica's, the partition stays leaderless until
`log_comparison` has chosen a leader. An operator's unclean election does not wait.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, IntEnum
from typing import NamedTuple

from moldau.core.log.config import LogConfig
from moldau.core.metadata.brokers.log_directories import default_directory, directory_of, is_directory_online
from moldau.core.metadata.features import ELIGIBLE_REPLICAS_VERSION, LOG_ENDS_VERSION
from moldau.core.metadata.image.metadata_image import NO_LEADER, BrokerImage, MetadataImage, PartitionImage, TopicImage
from moldau.core.protocol.stored.metadata import PartitionChangeRecord

# Gives a topic's effective config from the image and the topic's name.
TopicConfigLookup = Callable[[MetadataImage, str], LogConfig]

DEFAULT_SETTINGS = LogConfig()


def default_settings(_image: MetadataImage, _topic: str) -> LogConfig:
    return DEFAULT_SETTINGS


class LeaderRecoveryState(IntEnum):
    """Kafka's LeaderRecoveryState: RECOVERING from an unclean election until the new leader confirms."""

    RECOVERED = 0
    RECOVERING = 1


class ElectionStrategy(Enum):
    """How a partition's leader is chosen.

    ANY keeps the current leader if possible. PREFERRED tries the first replica first. UNCLEAN allows any replica.
    FORCED is an operator's unclean election, which also skips waiting for a comparison of the logs.
    """

    ANY = "any"
    PREFERRED = "preferred"
    UNCLEAN = "unclean"
    FORCED = "forced"


class ElectionRules(NamedTuple):
    """The election settings of a topic. `keeps_eligible` says whether ELR is enabled."""

    min_in_sync: int = 1
    unclean: bool = False
    keeps_eligible: bool = False

    @property
    def choice(self) -> ElectionStrategy:
        """The strategy for automatic elections."""
        return ElectionStrategy.UNCLEAN if self.unclean else ElectionStrategy.ANY


def election_rules(image: MetadataImage, topic: TopicImage, settings: TopicConfigLookup) -> ElectionRules:
    config = settings(image, topic.name)
    replicas = len(topic.partitions[0].replicas) if topic.partitions else 1
    return ElectionRules(
        min(config.min_insync_replicas, replicas),
        config.unclean_leader_election_enable,
        image.features.get(ELIGIBLE_REPLICAS_VERSION, 0) > 0,
    )


class LeaderCandidates(NamedTuple):
    """Decides which brokers may lead: they must be live, and the replica's directory must be online.

    The field `without` names a broker that is being fenced, and so may not lead. The field `also` names a broker that
    is being unfenced, and so may lead. The metadata image does not show these changes yet.
    """

    image: MetadataImage
    without: int = NO_LEADER
    also: int = NO_LEADER

    def may_lead(self, partition: PartitionImage, broker_id: int) -> bool:
        broker = self.image.brokers.get(broker_id)
        if broker is None or broker_id == self.without or not (broker.live or broker_id == self.also):
            return False
        return is_directory_online(broker.directories, directory_of(partition, broker_id))


def reports_log_ends(broker: BrokerImage) -> bool:
    """Return whether a broker reports its log ends. Apache Kafka and earlier releases do not."""
    return LOG_ENDS_VERSION in broker.features


def awaits_comparison(image: MetadataImage, partition: PartitionImage, broker_id: int) -> bool:
    """Return whether a broker's log must be compared with other replicas before it leads a leaderless partition.

    A comparison is needed if this broker and at least one other replica can report their log ends.
    """
    registered = [image.brokers[replica] for replica in partition.replicas if replica in image.brokers]
    reporting = [broker.id for broker in registered if reports_log_ends(broker)]
    return broker_id in reporting and len(reporting) > 1


@dataclass(frozen=True, slots=True, kw_only=True)
class PartitionTarget:
    """The desired state of a partition; None leaves a field unchanged.

    - `lost`: the replicas that may have lost records.
    - `complete`: the replicas outside the ISR and ELR that are known to have every committed record.
    - `leader`: the replica chosen by comparing the logs.
    - `doubtful`: the chosen replica may lack committed records held by an absent replica.
    """

    in_sync: Sequence[int] | None = None
    replicas: Sequence[int] | None = None
    adding: Sequence[int] | None = None
    removing: Sequence[int] | None = None
    recovery_state: int | None = None
    directories: Mapping[int, bytes] = field(default_factory=dict)
    lost: Collection[int] = ()
    complete: Collection[int] = ()
    leader: int = NO_LEADER
    doubtful: bool = False


class _ElectedLeader(NamedTuple):
    leader: int
    unclean: bool = False


class _ReplicaLists(NamedTuple):
    """A partition's replicas, its reassignment in progress, its ISR and its ELR."""

    replicas: tuple[int, ...]
    adding: tuple[int, ...]
    removing: tuple[int, ...]
    in_sync: tuple[int, ...]
    eligible: tuple[int, ...]


def build_partition_change(
    place: tuple[TopicImage, int],
    target: PartitionTarget,
    candidates: LeaderCandidates,
    rules: ElectionRules,
    choice: ElectionStrategy = ElectionStrategy.ANY,
) -> PartitionChangeRecord | None:
    """Return the record that moves a partition towards its target state. Return None if nothing changes.

    This also completes a finished reassignment, updates the ELR and elects a leader.
    """
    topic, index = place
    old = topic.partitions[index]
    record = PartitionChangeRecord(partition_id=index, topic_id=topic.id)
    lists = _target_lists(old, target)
    if lists.adding:  # During a reassignment, the leader caps the minimum ISR size. Apply the same cap here.
        rules = rules._replace(min_in_sync=min(rules.min_in_sync, old.min_isr_cap))
    lists = lists._replace(eligible=_eligible(old, lists.replicas, lists.in_sync, target, rules))
    if target.leader != NO_LEADER:
        elected = _compared_leader(target, lists, choice)
    else:
        elected = _choose_leader(old, lists, candidates, rules, choice)
    if elected.leader != old.leader:
        _set_leader(record, old, elected)
        lists = _lists_after_election(lists, elected, rules, is_compared=target.leader != NO_LEADER)
    elif not set(old.replicas) <= set(lists.replicas):
        record.leader = old.leader  # bump the leader epoch, so that removed replicas notice
    _set_isr_and_elr(record, old, lists, rules)
    _remember_last_leader(record, old, rules)
    _assign(record, old, lists, target.directories, candidates.image)
    if target.recovery_state is not None and target.recovery_state != old.recovery_state:
        record.leader_recovery_state = target.recovery_state
    return record if record != PartitionChangeRecord(partition_id=index, topic_id=topic.id) else None


def complete_reassignment(
    replicas: tuple[int, ...], adding: tuple[int, ...], removing: tuple[int, ...], in_sync: tuple[int, ...]
) -> tuple[tuple[int, ...], tuple[int, ...]] | None:
    """Return the replicas and ISR after a reassignment, or None if no reassignment can complete now.

    All added replicas must be in sync. If the replica count shrinks, all remaining replicas must be in sync too.
    """
    if not adding and not removing:
        return None
    staying = tuple(replica for replica in replicas if replica not in removing)
    left = tuple(replica for replica in in_sync if replica not in removing)
    if not left or not set(adding) <= set(left):
        return None
    if len(adding) < len(removing) and not set(staying) <= set(left):
        return None
    return staying, left


def _target_lists(old: PartitionImage, target: PartitionTarget) -> _ReplicaLists:
    """Return the lists that `target` asks for, with a finished reassignment completed. The ELR is still the old one."""
    replicas = _or(target.replicas, old.replicas)
    adding = _or(target.adding, old.adding)
    removing = _or(target.removing, old.removing)
    in_sync = _or(target.in_sync, old.isr)
    completed = complete_reassignment(replicas, adding, removing, in_sync)
    if completed is not None:
        replicas, in_sync = completed
        adding = removing = ()
    return _ReplicaLists(replicas, adding, removing, in_sync, old.eligible)


def _or(wanted: Sequence[int] | None, old: tuple[int, ...]) -> tuple[int, ...]:
    return old if wanted is None else tuple(wanted)


def _eligible(
    old: PartitionImage,
    replicas: tuple[int, ...],
    in_sync: tuple[int, ...],
    target: PartitionTarget,
    rules: ElectionRules,
) -> tuple[int, ...]:
    """Return a partition's new eligible leader replicas (ELR).

    A replica that leaves the ISR stays eligible while the ISR is below the minimum, because nothing is committed then.
    """
    if not rules.keeps_eligible:
        return old.eligible  # ELR is disabled now, but the existing list is still used for one last election.
    if len(in_sync) >= rules.min_in_sync:
        return ()
    complete = {*old.eligible, *old.isr, *target.complete}
    return tuple(sorted(complete.intersection(replicas).difference(in_sync, target.lost)))


def _compared_leader(target: PartitionTarget, lists: _ReplicaLists, choice: ElectionStrategy) -> _ElectedLeader:
    """Elect the replica that was chosen by comparing the logs. The election is unclean if it may lose records."""
    known_complete = (*lists.in_sync, *lists.eligible)
    forced = choice is ElectionStrategy.FORCED and target.leader not in known_complete
    return _ElectedLeader(target.leader, unclean=forced or target.doubtful or not known_complete)


def _choose_leader(
    old: PartitionImage,
    lists: _ReplicaLists,
    candidates: LeaderCandidates,
    rules: ElectionRules,
    choice: ElectionStrategy,
) -> _ElectedLeader:
    """Choose a leader from the ISR or ELR, then the last known leader, then any replica if `choice` allows that.

    The result is NO_LEADER if there is no candidate, or if the logs must be compared first.
    """

    def valid(replica: int) -> bool:
        standing = replica in lists.in_sync or (not lists.in_sync and replica in lists.eligible)
        return standing and candidates.may_lead(old, replica)

    elected = _elect(old, lists.replicas, valid, choice)
    if elected.leader == NO_LEADER and rules.keeps_eligible and not lists.in_sync and not lists.eligible:
        elected = _last_leader(old, candidates)
    if elected.leader == NO_LEADER and choice in (ElectionStrategy.UNCLEAN, ElectionStrategy.FORCED):
        return _elect_unclean(old, lists, candidates, choice)
    immediate = (old.leader != NO_LEADER and elected.leader in lists.in_sync) or choice is ElectionStrategy.FORCED
    if not immediate and awaits_comparison(candidates.image, old, elected.leader):
        return _ElectedLeader(NO_LEADER)
    return elected


def _elect(
    old: PartitionImage, replicas: tuple[int, ...], valid: Callable[[int], bool], choice: ElectionStrategy
) -> _ElectedLeader:
    """Choose the first valid replica. The current leader comes first, except in a preferred election."""
    order = (*replicas[:1], old.leader, *replicas) if choice is ElectionStrategy.PREFERRED else (old.leader, *replicas)
    return _ElectedLeader(next((replica for replica in order if valid(replica)), NO_LEADER))


def _last_leader(old: PartitionImage, candidates: LeaderCandidates) -> _ElectedLeader:
    """Elect the last known leader, which has the most records when the ISR and ELR are empty."""
    if len(old.last_known_eligible) == 1 and candidates.may_lead(old, old.last_known_eligible[0]):
        return _ElectedLeader(old.last_known_eligible[0], unclean=True)
    return _ElectedLeader(NO_LEADER)


def _elect_unclean(
    old: PartitionImage, lists: _ReplicaLists, candidates: LeaderCandidates, choice: ElectionStrategy
) -> _ElectedLeader:
    """Elect the first replica that may lead, even though it may lack committed records."""
    # A replica that is still being added may be nearly empty, so only an operator's election may choose it.
    allowed = [replica for replica in lists.replicas if replica not in lists.adding]
    if choice is ElectionStrategy.FORCED:
        allowed += lists.adding
    leader = next((replica for replica in allowed if candidates.may_lead(old, replica)), NO_LEADER)
    return _ElectedLeader(leader, unclean=leader != NO_LEADER)


def _lists_after_election(
    lists: _ReplicaLists, elected: _ElectedLeader, rules: ElectionRules, *, is_compared: bool
) -> _ReplicaLists:
    """Return the lists with the ISR and ELR under a new leader. `is_compared` means that comparing logs chose it."""
    leader = elected.leader
    # With a minimum ISR of one, the new leader can commit on its own, so the other replicas will lack committed
    # records.
    if elected.unclean or (is_compared and rules.min_in_sync == 1):
        return lists._replace(in_sync=(leader,), eligible=())
    if is_compared or leader in lists.eligible:
        others = tuple(replica for replica in lists.eligible if replica != leader)
        return lists._replace(in_sync=(leader,), eligible=others)
    return lists


def _set_leader(record: PartitionChangeRecord, old: PartitionImage, elected: _ElectedLeader) -> None:
    """Set the new leader in `record`, and mark an unclean election."""
    record.leader = elected.leader
    if elected.unclean:
        # Write the ISR even if it is unchanged. That tells readers of the record that data may have been lost.
        record.isr = [elected.leader]
        if old.recovery_state != LeaderRecoveryState.RECOVERING:
            record.leader_recovery_state = LeaderRecoveryState.RECOVERING


def _set_isr_and_elr(
    record: PartitionChangeRecord, old: PartitionImage, lists: _ReplicaLists, rules: ElectionRules
) -> None:
    """Set the ISR and the ELR in `record` if they differ from `old`. Without ELR, the ISR never becomes empty."""
    if lists.in_sync != old.isr and (lists.in_sync or rules.keeps_eligible):
        record.isr = list(lists.in_sync)
    eligible = lists.eligible if rules.keeps_eligible else ()
    if eligible != old.eligible:
        record.eligible_leader_replicas = list(eligible)


def _remember_last_leader(record: PartitionChangeRecord, old: PartitionImage, rules: ElectionRules) -> None:
    """Set the last known leader in `record` when a partition becomes leaderless, and clear it on an election."""
    if not rules.keeps_eligible and not old.last_known_eligible:
        return
    if record.leader == NO_LEADER and old.leader != NO_LEADER and not old.last_known_eligible:
        record.last_known_elr = [old.leader]
    elif record.leader >= 0 and old.last_known_eligible:
        record.last_known_elr = []


def _assign(
    record: PartitionChangeRecord,
    old: PartitionImage,
    lists: _ReplicaLists,
    chosen: Mapping[int, bytes],
    image: MetadataImage,
) -> None:
    """Set the replica lists and directories in `record` wherever they differ from `old`."""
    known = {**dict(zip(old.replicas, old.directories, strict=False)), **chosen}
    directories = tuple(known.get(replica) or default_directory(image, replica) for replica in lists.replicas)
    if directories != old.directories:
        record.directories = list(directories)
    if lists.replicas != old.replicas:
        record.replicas = list(lists.replicas)
    if lists.adding != old.adding:
        record.adding_replicas = list(lists.adding)
    if lists.removing != old.removing:
        record.removing_replicas = list(lists.removing)

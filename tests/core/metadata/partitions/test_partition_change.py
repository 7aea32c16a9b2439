"""A partition's leader, in-sync and eligible replicas after a change: by example, and beside Apache Kafka's."""

from __future__ import annotations

import json
import random
from typing import Any

import pytest

from moldau.core.log.config import LogConfig
from moldau.core.metadata.image.metadata_image import NO_LEADER, BrokerImage, MetadataImage, PartitionImage, TopicImage
from moldau.core.metadata.partitions.partition_change import (
    ElectionRules,
    ElectionStrategy,
    LeaderCandidates,
    LeaderRecoveryState,
    PartitionTarget,
    build_partition_change,
    complete_reassignment,
    election_rules,
)
from moldau.core.metadata.topics.topic_records import apply_partition_change
from moldau.core.protocol.stored.metadata import PartitionChangeRecord
from tests.support import requirements
from tests.support.peer import run_source

ID = b"t" * 16
PLAIN = ElectionRules()
ELIGIBLE = ElectionRules(min_in_sync=2, keeps_eligible=True)


def directory(broker_id: int) -> bytes:
    return (2).to_bytes(8, "big") + broker_id.to_bytes(8, "big")


def partition(isr: tuple[int, ...] = (1, 2, 3), leader: int = 1, **more: Any) -> PartitionImage:
    replicas = more.pop("replicas", (1, 2, 3))
    return PartitionImage(
        leader,
        leader_epoch=5,
        partition_epoch=7,
        replicas=replicas,
        isr=isr,
        directories=tuple(map(directory, replicas)),
        **more,
    )


def candidates(*live: int, **more: int) -> LeaderCandidates:
    brokers = {id: BrokerImage(id=id, epoch=id, fenced=id not in live, directories=(directory(id),)) for id in range(9)}
    return LeaderCandidates(MetadataImage(brokers=brokers), **more)


def after(
    old: PartitionImage,
    target: PartitionTarget,
    able: LeaderCandidates,
    rules: ElectionRules = PLAIN,
    choice: ElectionStrategy = ElectionStrategy.ANY,
) -> PartitionImage:
    record = build_partition_change((TopicImage("t", ID, (old,)), 0), target, able, rules, choice)
    return old if record is None else apply_partition_change(old, record)


def test_another_in_sync_replica_leads_when_the_leader_goes() -> None:
    new = after(partition(), PartitionTarget(in_sync=[2, 3]), candidates(1, 2, 3, without=1))
    assert (new.leader, new.isr, new.leader_epoch, new.partition_epoch) == (2, (2, 3), 6, 8)


def test_an_out_of_sync_replica_leads_only_in_an_unclean_election() -> None:
    alone = partition(isr=(1,))
    new = after(alone, PartitionTarget(in_sync=[]), candidates(1, 2, 3, without=1))
    assert (new.leader, new.isr) == (NO_LEADER, (1,))
    new = after(alone, PartitionTarget(in_sync=[]), candidates(1, 2, 3, without=1), choice=ElectionStrategy.UNCLEAN)
    assert (new.leader, new.isr, new.recovery_state) == (2, (2,), LeaderRecoveryState.RECOVERING)


@pytest.mark.parametrize(
    ("live", "choice", "leader"),
    [((2, 3), "unclean", 2), ((3,), "unclean", NO_LEADER), ((2, 3), "forced", 2), ((3,), "forced", 3)],
)
def test_only_an_operator_elects_an_unfinished_copy(live, choice, leader) -> None:
    moving = partition(isr=(1,), replicas=(3, 1, 2), adding=(3,), removing=(2,))
    new = after(moving, PartitionTarget(in_sync=[]), candidates(*live), choice=ElectionStrategy(choice))
    assert new.leader == leader


def test_a_follower_that_falls_behind_changes_no_leader_epoch() -> None:
    new = after(partition(), PartitionTarget(in_sync=[1, 2]), candidates(1, 2, 3))
    assert (new.leader, new.isr, new.leader_epoch) == (1, (1, 2), 5)


def test_the_preferred_replica_takes_over_when_it_is_in_sync() -> None:
    assert (
        after(partition(leader=2), PartitionTarget(), candidates(1, 2, 3), choice=ElectionStrategy.PREFERRED).leader
        == 1
    )
    assert (
        after(partition((2, 3), 2), PartitionTarget(), candidates(1, 2, 3), choice=ElectionStrategy.PREFERRED).leader
        == 2
    )


def test_replicas_that_left_below_the_minimum_may_still_lead() -> None:
    two = after(partition(), PartitionTarget(in_sync=[2, 3]), candidates(2, 3), ELIGIBLE)
    assert two.eligible == ()
    one = after(two, PartitionTarget(in_sync=[3]), candidates(3), ELIGIBLE)
    none = after(one, PartitionTarget(in_sync=[]), candidates(), ELIGIBLE)
    assert (one.eligible, none.eligible, none.isr) == ((2,), (2, 3), ())
    assert (none.leader, none.last_known_eligible) == (NO_LEADER, (3,))
    back = after(none, PartitionTarget(), candidates(2), ELIGIBLE)
    assert (back.leader, back.isr, back.eligible, back.last_known_eligible) == (2, (2,), (3,), ())


def test_the_last_leader_returns_when_all_replicas_lost_records() -> None:
    gone = partition((), NO_LEADER, last_known_eligible=(3,))
    assert after(gone, PartitionTarget(), candidates(1, 2), ELIGIBLE).leader == NO_LEADER
    new = after(gone, PartitionTarget(), candidates(1, 2, 3), ELIGIBLE)
    assert (new.leader, new.isr, new.recovery_state) == (3, (3,), LeaderRecoveryState.RECOVERING)


def test_a_replica_whose_directory_failed_does_not_lead() -> None:
    lost = partition()._replace(directories=(b"x" * 16, directory(2), directory(3)))
    assert after(lost, PartitionTarget(), candidates(1, 2, 3)).leader == 2


def test_an_empty_target_gives_no_change() -> None:
    assert (
        build_partition_change(
            (TopicImage("t", ID, (partition(),)), 0), PartitionTarget(), candidates(1, 2, 3), ElectionRules()
        )
        is None
    )


@pytest.mark.parametrize(
    ("adding", "removing", "in_sync", "completed"),
    [
        ((), (), (1, 2), None),
        ((4,), (1,), (1, 2), None),
        ((4,), (1,), (1, 2, 4), ((2, 3, 4), (2, 4))),
        ((), (1,), (1, 2), None),
        ((), (1,), (1, 2, 3, 4), ((2, 3, 4), (2, 3, 4))),
        ((4,), (), (1, 4), ((1, 2, 3, 4), (1, 4))),
        ((), (1, 2), (1, 2), None),
    ],
)
def test_a_reassignment_is_complete_when_the_new_replicas_are_in_sync(
    adding: tuple[int, ...], removing: tuple[int, ...], in_sync: tuple[int, ...], completed: Any
) -> None:
    assert complete_reassignment((1, 2, 3, 4), adding, removing, in_sync) == completed


def test_rules_come_from_settings_and_features() -> None:
    config = LogConfig(min_insync_replicas=5, unclean_leader_election_enable=True)
    topic = TopicImage("t", ID, (partition(),))
    image = MetadataImage(features={"eligible.leader.replicas.version": 1})
    assert election_rules(image, topic, lambda _image, _topic: config) == ElectionRules(
        3, unclean=True, keeps_eligible=True
    )
    assert election_rules(MetadataImage(), topic, lambda _image, _topic: LogConfig()) == ElectionRules(1)


# --- beside Apache Kafka's controller ---------------------------------------------------------------------------------

ELECTIONS = {
    ElectionStrategy.ANY: "ONLINE",
    ElectionStrategy.PREFERRED: "PREFERRED",
    ElectionStrategy.UNCLEAN: "UNCLEAN",
}
FIELDS = ("isr", "leader", "replicas", "adding_replicas", "removing_replicas", "leader_recovery_state")
ALL_FIELDS = (*FIELDS, "last_known_elr", "eligible_leader_replicas")


def some(seed: random.Random, of: list[int], least: int = 0) -> list[int]:
    return seed.sample(of, seed.randint(min(least, len(of)), len(of)))


def case(seed: random.Random) -> dict[str, Any]:
    """A partition as it can be, and a change of it as the controller asks for it."""
    replicas = seed.sample(range(1, 7), seed.randint(1, 4))
    adding = some(seed, replicas) if seed.random() < 0.3 else []
    removing = some(seed, [each for each in replicas if each not in adding]) if seed.random() < 0.3 else []
    keeps = seed.random() < 0.6
    isr = some(seed, replicas, 0 if keeps else 1)
    rest = [each for each in replicas if each not in isr]
    eligible = some(seed, rest) if keeps or seed.random() < 0.2 else []
    leader = seed.choice([*isr, NO_LEADER]) if isr else NO_LEADER
    last = [seed.choice(replicas)] if keeps and leader == NO_LEADER else []
    target: dict[str, Any] = {}
    kind = seed.choice(["none", "in_sync", "leave", "lost", "reassign"])
    if kind == "in_sync" and leader != NO_LEADER:
        target["in_sync"] = [leader, *some(seed, [each for each in replicas if each != leader])]
    elif kind in ("leave", "lost"):
        gone = seed.choice(replicas)
        target["in_sync"] = [each for each in isr if each != gone]
        if kind == "lost":
            target["lost"] = [gone]
    elif kind == "reassign":
        wanted = seed.sample(range(1, 7), seed.randint(1, 4))
        target["removing"] = sorted(set(replicas) - set(wanted))
        target["adding"] = sorted(set(wanted) - set(replicas))
        target["replicas"] = [*wanted, *target["removing"]]
    return {
        "replicas": replicas,
        "isr": isr,
        "adding": adding,
        "removing": removing,
        "eligible": eligible,
        "last_known_eligible": last,
        "leader": leader,
        "recovery_state": seed.choice([0, 0, 1]),
        "live": some(seed, list(range(1, 7))),
        "min_in_sync": seed.randint(1, 3),
        "keeps_eligible": keeps,
        "election": seed.choice(list(ELECTIONS.values())),
        "target": target,
    }


def ours(given: dict[str, Any]) -> PartitionChangeRecord | None:
    state = ("replicas", "isr", "adding", "removing", "eligible", "last_known_eligible")
    old = partition(
        leader=given["leader"], recovery_state=given["recovery_state"], **{k: tuple(given[k]) for k in state}
    )
    return build_partition_change(
        (TopicImage("t", ID, (old,)), 0),
        PartitionTarget(**given["target"]),
        candidates(*given["live"]),
        ElectionRules(given["min_in_sync"], keeps_eligible=given["keeps_eligible"]),
        next(choice for choice, name in ELECTIONS.items() if name == given["election"]),
    )


def comparable(record: dict[str, Any] | None, given: dict[str, Any]) -> dict[str, Any] | None:
    """Eligible replicas have no order. Kafka leaves some there that are no replicas any more, who never lead."""
    if record is None:
        return None
    replicas = record["replicas"] or given["replicas"]
    rows = {name: record[name] for name in (*FIELDS, "last_known_elr")}
    eligible = record["eligible_leader_replicas"]
    rows["eligible"] = sorted(set(given["eligible"] if eligible is None else eligible) & set(replicas))
    return rows


@pytest.mark.external
def test_partition_changes_equal_those_of_apache_kafka() -> None:
    requirements.need_peer()
    requirements.need("javac")
    seed = random.Random(5)
    cases = [case(seed) for _ in range(5_000)]
    theirs = json.loads(run_source("Electing.java", stdin=json.dumps(cases)))
    different = []
    for given, their in zip(cases, theirs, strict=True):
        if given["election"] == ELECTIONS[ElectionStrategy.UNCLEAN] and given["target"].get("adding", given["adding"]):
            continue  # a deviation: Kafka may elect an unfinished copy
        record = ours(given)
        our = None if record is None else {name: getattr(record, name) for name in ALL_FIELDS}
        if comparable(our, given) != comparable(their, given):
            different.append((given, our, their))
    assert different[:3] == []
    assert sum(their is not None for their in theirs) > len(cases) / 2

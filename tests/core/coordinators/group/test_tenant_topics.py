"""A tenant's group is read in the tenant's names: offset expiry, OffsetDelete, migration, regular expressions."""

from __future__ import annotations

from dataclasses import replace

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.group.consumer import consumer_protocol
from moldau.core.coordinators.group.requests import JoinResult
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol import codec
from moldau.core.protocol.messages.consumer_protocol import (
    AssignedPartitions,
    ConsumerProtocolAssignment,
    ConsumerProtocolSubscription,
)
from moldau.security.tenants.tenant import Tenant
from tests.support.coordinators.classic_groups import Asked
from tests.support.coordinators.consumer_groups import Consumers, Member

GROUP = "blue.g"
TOPICS = ("t", "blue.t", "blue.old", "red.t", "red.orders")
SHARES = {"sales": "red.orders"}
DAY_MS = 86_400_000


def share(consumers: Consumers, shares: dict[str, str]) -> None:
    tenants = {"red": Tenant(name="red"), "blue": Tenant(name="blue", shares=shares)}
    consumers.learn(replace(consumers.image, tenants=tenants))


@pytest.fixture
def consumers() -> Consumers:
    forever = 20 * DAY_MS
    made = Consumers(
        *(NewTopic(name, 2, 1) for name in TOPICS), session_timeout_max_ms=forever, consumer_session_timeout_ms=forever
    )
    share(made, SHARES)
    return made


def join(consumers: Consumers, member_id: str, *topics: str) -> JoinResult:
    said = b"\0\0" + codec.encoder(ConsumerProtocolSubscription, 0)(ConsumerProtocolSubscription(list(topics)))
    return consumers.join(member_id, version=3, group=GROUP, protocols=(("range", said),), session=20 * DAY_MS).join


def classic_member(consumers: Consumers, *topics: str) -> JoinResult:
    joined = join(consumers, "", *topics)
    assigned = ConsumerProtocolAssignment([AssignedPartitions(name, [0, 1]) for name in topics])
    said = b"\0\0" + codec.encoder(ConsumerProtocolAssignment, 0)(assigned)
    synced = consumers.sync(joined.member_id, joined.generation, {joined.member_id: said}, group=GROUP)
    assert synced.sync.assignment == said
    return joined


def assigned_in(said: bytes) -> dict[str, list[int]]:
    assignment = consumer_protocol.read(ConsumerProtocolAssignment, said)
    return {each.topic: each.partitions for each in assignment.assigned_partitions}


def beat(consumers: Consumers, member: Member) -> set[str]:
    for _ in range(3):
        assert member.beat(group_id=GROUP).error is ErrorCode.NONE
    return {consumers.image.topics_by_id[topic_id].name for topic_id in member.owned}


def with_offsets(consumers: Consumers) -> set[str]:
    return {topic for topic, _, _ in consumers.shard().offsets.of_group(GROUP)}


@pytest.mark.parametrize("protocol", ["classic", "classic without a tenant", "consumer"])
@pytest.mark.parametrize("reloads", [False, True])
def test_offsets_of_subscribed_topics_neither_expire_nor_can_be_deleted(
    consumers: Consumers, protocol: str, reloads: bool
) -> None:
    names = ["blue.t", "red.orders", "blue.old"]
    for name in names:
        consumers.commit(7, group=GROUP, topic=name)
    if protocol == "consumer":
        beat(consumers, Member(consumers, "m", "blue.t", "blue.sales"))
    else:
        classic_member(consumers, *(["t", "sales"] if protocol == "classic" else names[:2]))
    if reloads:
        consumers.restart()
    consumers.wait(8 * DAY_MS)
    assert with_offsets(consumers) == {"blue.t", "red.orders"}
    deleted = Asked(consumers.coordinator.delete_offsets(GROUP, [(name, [0]) for name in names])).answer
    assert deleted == [ErrorCode.GROUP_SUBSCRIBED_TO_TOPIC] * 2 + [ErrorCode.NONE]


@pytest.mark.parametrize("reloads", [False, True])
def test_a_group_migrates_in_both_directions_with_the_tenants_names(consumers: Consumers, reloads: bool) -> None:
    old = classic_member(consumers, "t", "sales").member_id
    if reloads:
        consumers.restart()
    new = Member(consumers, "new", "blue.t", "blue.sales")
    assert beat(consumers, new) == set()  # the classic member still owns all partitions
    assert consumers.group(GROUP).subscriptions[old].topics == {"blue.t", "blue.sales"}
    if reloads:
        consumers.restart()

    joined = join(consumers, old, "t", "sales")
    kept = assigned_in(consumers.sync(old, joined.generation, {}, group=GROUP, protocol="range").sync.assignment)
    assert set(kept) <= {"t", "sales"}
    assert sum(map(len, kept.values())) == 2
    assert beat(consumers, new) <= {"blue.t", "red.orders"}
    assert len(new.partitions) == 2

    consumers.ask("new", -1, group_id=GROUP)
    assert [assigned_in(each.assignment) for each in consumers.shard().groups[GROUP].members] == [kept]


@pytest.mark.parametrize("how", [{"topics": frozenset({"blue.t", "blue.sales"})}, {"regex": "t|sal.*"}])
def test_a_subscription_follows_the_shares(consumers: Consumers, how: dict[str, object]) -> None:
    share(consumers, {})
    member = Member(consumers, "m", **{"topics": frozenset(), **how})
    assert beat(consumers, member) == {"blue.t"}
    share(consumers, SHARES)
    assert beat(consumers, member) == {"blue.t", "red.orders"}
    share(consumers, {"sales": "red.t"})
    assert beat(consumers, member) == {"blue.t", "red.t"}
    share(consumers, {})
    assert beat(consumers, member) == {"blue.t"}


@pytest.mark.parametrize(
    ("regex", "topics"), [(".*", {"blue.t", "blue.old", "red.orders"}), ("red.*", set()), ("blue.*", set())]
)
def test_a_regular_expression_sees_only_the_tenants_names(consumers: Consumers, regex: str, topics: set[str]) -> None:
    assert beat(consumers, Member(consumers, "m", topics=frozenset(), regex=regex)) == topics
    assert consumers.described(GROUP).members[0].subscription.regex == regex

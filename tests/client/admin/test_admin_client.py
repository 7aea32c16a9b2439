"""Questions to a cluster as plain values; an AdminClient in memory answers."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import Future
from dataclasses import replace
from itertools import repeat
from types import SimpleNamespace
from typing import Any

import pytest
from confluent_kafka import (
    OFFSET_INVALID,
    ConsumerGroupState,
    ConsumerGroupType,
    KafkaError,
    KafkaException,
    TopicPartition,
)
from confluent_kafka.admin import ConfigSource

from moldau.client.admin import admin_client
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.diagnostics import connectivity
from moldau.client.errors import AdvertisedUnreachable, LogDirUnwritable, NotFound, OffsetsUnknown
from moldau.client.groups import group_admin
from moldau.client.groups.coordinator_client import CoordinatorClient
from moldau.client.model import ConfigDescription, GroupDescription, MemberDescription, PartitionInfo
from moldau.core.base import errors


def done(answer: Any) -> Future[Any]:
    future: Future[Any] = Future()
    if isinstance(answer, int):
        future.set_exception(KafkaException(KafkaError(answer)))
    else:
        future.set_result(answer)
    return future


def node(number: int) -> Any:
    return SimpleNamespace(id=number)


class FakeAdmin:
    """Answers from attributes; an int is an error code. `answers` of one call are used up one after another."""

    def __init__(self) -> None:
        self.answers: dict[str, Iterator[Any]] = {}
        self.asked: list[tuple[str, Any]] = []

    def give(self, call: str, *answers: Any) -> None:
        self.answers[call] = iter(answers)

    def __getattr__(self, call: str) -> Any:
        def answer(*arguments: Any, **_limits: Any) -> Any:
            self.asked.append((call, arguments))
            given = next(self.answers[call])
            return given() if callable(given) else given

        return answer


@pytest.fixture
def fake(monkeypatch: pytest.MonkeyPatch) -> FakeAdmin:
    made = FakeAdmin()
    monkeypatch.setattr(Connection, "admin", lambda _self, _extra: made)
    monkeypatch.setattr(admin_client, "_RETRY_S", 0.0)
    return made


@pytest.fixture
def cluster(fake: FakeAdmin) -> Admin:
    """With a key store, which only librdkafka supports, the requests about a group go to the fake too."""
    return Admin(Connection.build("x:1", "").with_settings({"ssl.keystore.location": "user.p12"}))


def topic(name: str) -> Any:
    partitions = [
        SimpleNamespace(id=1, leader=None, replicas=[node(1)], isr=[]),
        SimpleNamespace(id=0, leader=node(1), replicas=[node(1), node(2)], isr=[node(1)]),
    ]
    return SimpleNamespace(name=name, topic_id="a+b/c", is_internal=False, partitions=partitions)


def test_topics_are_sorted_and_have_their_partitions(fake: FakeAdmin, cluster: Admin) -> None:
    fake.give("list_topics", SimpleNamespace(topics={"b": None, "a": None}, cluster_id="c"))
    fake.give("describe_topics", {"a": done(topic("a")), "b": done(topic("b"))})
    found = cluster.topics()
    assert [item.name for item in found] == ["a", "b"]
    assert found[0].id == "a-b_c"
    assert found[0].partitions == (
        PartitionInfo(0, 1, (1, 2), (1,)),
        PartitionInfo(id=1, leader=-1, replicas=(1,), isr=()),
    )
    assert found[0].replication_factor == 2


def test_an_empty_cluster_has_an_id_and_no_topics(fake: FakeAdmin, cluster: Admin) -> None:
    fake.give("list_topics", SimpleNamespace(topics={}, cluster_id="c"), SimpleNamespace(topics={}, cluster_id="c"))
    assert cluster.topics() == []
    assert cluster.id() == "c"


def test_a_missing_topic_is_not_found(fake: FakeAdmin, cluster: Admin) -> None:
    fake.give("describe_topics", {"a": done(KafkaError.UNKNOWN_TOPIC_OR_PART)}, {"a": done(29)})
    with pytest.raises(NotFound, match="topic a does not exist"):
        cluster.topics(["a"])
    with pytest.raises(KafkaException):
        cluster.topics(["a"])


def test_a_topic_that_is_deleted_meanwhile_is_left_out(fake: FakeAdmin, cluster: Admin) -> None:
    fake.give("list_topics", SimpleNamespace(topics={"a": None, "b": None}))
    fake.give("describe_topics", {"a": done(3), "b": done(topic("b"))})
    assert [topic.name for topic in cluster.topics()] == ["b"]


def test_new_topics_are_waited_for(fake: FakeAdmin, cluster: Admin) -> None:
    fake.give("describe_topics", {"a": done(KafkaError.UNKNOWN_TOPIC_OR_PART)}, {"a": done(topic("a"))})
    assert [item.name for item in cluster.new_topics(["a"])] == ["a"]
    fake.give("describe_topics", {"a": done(KafkaError.UNKNOWN_TOPIC_OR_PART)})
    with pytest.raises(NotFound):
        Admin(Connection.build("x:1", "", "", {}, -1.0)).new_topics(["a"])


def test_requests_are_retried_while_a_coordinator_loads(fake: FakeAdmin, cluster: Admin) -> None:
    fake.give("list_consumer_groups", done(14), done(15), done(SimpleNamespace(errors=[], valid=[])))
    assert cluster.groups() == []
    assert len(fake.asked) == 3


def test_offsets_are_committed_once_their_coordinator_is_there(fake: FakeAdmin, cluster: Admin) -> None:
    answers = [SimpleNamespace(topic_partitions=[SimpleNamespace(error=error)]) for error in (KafkaError(16), None)]
    fake.give("alter_consumer_group_offsets", *({"g": done(answer)} for answer in answers))
    cluster.commit("g", {("t", 0): 5})
    assert len(fake.asked) == 2


def test_retries_end_at_the_timeout(fake: FakeAdmin) -> None:
    fake.give("list_consumer_groups", done(14))
    with pytest.raises(KafkaException):
        Admin(Connection.build("x:1", "", "", {}, -1.0)).groups()


def test_create_and_delete_pass_the_topic_to_the_client(fake: FakeAdmin, cluster: Admin) -> None:
    fake.give("create_topics", {"a": done(None)})
    fake.give("delete_topics", {"a": done(None)})
    cluster.create_topic("a", 3, -1, {"retention.ms": "5"})
    cluster.delete_topic("a")
    (_, (new,)), (_, (names,)) = fake.asked
    assert (new[0].topic, new[0].num_partitions, new[0].config, names) == ("a", 3, {"retention.ms": "5"}, ["a"])


def test_topic_configs_are_sorted_and_have_their_sources(fake: FakeAdmin, cluster: Admin) -> None:
    def entry(value: str, source: ConfigSource) -> Any:
        return SimpleNamespace(value=value, source=source.value)

    entries = {"b": entry("2", ConfigSource.DEFAULT_CONFIG), "a": entry("1", ConfigSource.DYNAMIC_TOPIC_CONFIG)}
    resource = admin_client.ConfigResource(admin_client.ResourceType.TOPIC, "t")
    fake.give("describe_configs", {resource: done(entries)})
    found = cluster.topic_configs("t")
    assert found == [ConfigDescription("a", "1", "DYNAMIC_TOPIC_CONFIG"), ConfigDescription("b", "2", "DEFAULT_CONFIG")]
    assert [config.own for config in found] == [True, False]


def test_offsets_leave_out_what_has_no_leader(fake: FakeAdmin, cluster: Admin) -> None:
    at = SimpleNamespace(offset=7)
    fake.give(
        "list_offsets",
        {TopicPartition("a", 0): done(at), TopicPartition("a", 1): done(5)},
        {TopicPartition("a", 0): done(29)},
    )
    assert cluster.offsets([("a", 0), ("a", 1)], latest=True) == {("a", 0): 7}
    assert cluster.offsets([], latest=True) == {}
    with pytest.raises(KafkaException):
        cluster.offsets([("a", 0)], latest=False)


def one_leader_is_silent() -> dict[TopicPartition, Future[Any]]:
    return {
        TopicPartition("a", number): done(SimpleNamespace(offset=at)) for number, at in enumerate((7, OFFSET_INVALID))
    }


def test_the_offset_of_a_leader_that_does_not_respond_is_unknown(fake: FakeAdmin, cluster: Admin) -> None:
    fake.give("list_offsets", one_leader_is_silent, one_leader_is_silent)
    assert cluster.offsets([("a", 0), ("a", 1)], latest=True) == {("a", 0): 7}
    with pytest.raises(OffsetsUnknown, match=r"does not respond: a-1$"):
        cluster.offsets_at({("a", 0): 1000, ("a", 1): 1000})


def test_required_offsets_wait_for_a_leader_and_then_name_the_partition(fake: FakeAdmin, cluster: Admin) -> None:
    keys = [("a", 0), ("a", 1)]
    complete = {TopicPartition(*key): done(SimpleNamespace(offset=7)) for key in keys}
    fake.give("list_offsets", one_leader_is_silent, complete)
    assert cluster.required_offsets(keys, latest=True) == dict.fromkeys(keys, 7)
    fake.answers["list_offsets"] = repeat(one_leader_is_silent)
    with pytest.raises(OffsetsUnknown, match=r"does not respond: a-1$"):
        Admin(replace(Connection.build("x:1", ""), timeout_s=0.0)).required_offsets(keys, latest=True)


def test_groups_are_sorted_and_a_listing_error_is_raised(fake: FakeAdmin, cluster: Admin) -> None:
    def group(name: str) -> Any:
        return SimpleNamespace(
            group_id=name, state=ConsumerGroupState.PREPARING_REBALANCING, type=ConsumerGroupType.CLASSIC
        )

    fake.give(
        "list_consumer_groups",
        done(SimpleNamespace(errors=[], valid=[group("b"), group("a")])),
        done(SimpleNamespace(errors=[KafkaError(7)], valid=[])),
    )
    assert cluster.groups() == [
        GroupDescription("a", "preparing-rebalancing", "classic"),
        GroupDescription("b", "preparing-rebalancing", "classic"),
    ]
    with pytest.raises(KafkaException):
        cluster.groups()


def group_answer(state: ConsumerGroupState) -> Any:
    assignment = SimpleNamespace(topic_partitions=[TopicPartition("t", 1), TopicPartition("t", 0)])
    member = SimpleNamespace(member_id="m", client_id="c", host="/h", group_instance_id="i", assignment=assignment)
    return SimpleNamespace(
        group_id="g",
        state=state,
        type=ConsumerGroupType.CLASSIC,
        partition_assignor="range",
        coordinator=node(1),
        members=[member],
    )


def test_a_group_is_described_with_its_members_and_assignments(fake: FakeAdmin, cluster: Admin) -> None:
    fake.give("describe_consumer_groups", {"g": done(group_answer(ConsumerGroupState.STABLE))})
    found = cluster.group("g")
    assert (found.state, found.assignor, found.coordinator) == ("stable", "range", 1)
    assert found.members == (MemberDescription("m", "c", "/h", "i", (("t", 0), ("t", 1))),)


@pytest.mark.parametrize(("settings", "state"), [({}, "assigning"), ({"ssl.keystore.location": "user.p12"}, "unknown")])
def test_the_codec_completes_a_kip_848_group_if_it_can_log_in(
    fake: FakeAdmin, monkeypatch: pytest.MonkeyPatch, settings: dict[str, str], state: str
) -> None:
    response = group_answer(ConsumerGroupState.UNKNOWN)
    response.type = ConsumerGroupType.CONSUMER
    fake.give("list_consumer_groups", done(SimpleNamespace(errors=[], valid=[response])))
    fake.give("describe_consumer_groups", {"g": done(response)})
    monkeypatch.setattr(group_admin, "group_states", lambda _: {"g": "assigning", "new": "empty"})
    monkeypatch.setattr(CoordinatorClient, "describe", lambda _, name: GroupDescription(name, "assigning", "consumer"))
    cluster = Admin(Connection.build("x:1", "").with_settings(settings))
    assert cluster.groups() == [GroupDescription("g", state, "consumer")]
    assert cluster.group("g").state == state


def test_a_dead_or_unknown_group_is_not_found(fake: FakeAdmin, cluster: Admin) -> None:
    dead = {"g": done(group_answer(ConsumerGroupState.DEAD))}
    fake.give("describe_consumer_groups", dead, {"g": done(KafkaError.GROUP_ID_NOT_FOUND)}, {"g": done(30)})
    for _ in range(2):
        with pytest.raises(NotFound, match="group g does not exist"):
            cluster.group("g")
    with pytest.raises(KafkaException):
        cluster.group("g")


def test_committed_omits_partitions_without_an_offset(fake: FakeAdmin, cluster: Admin) -> None:
    offsets = [TopicPartition("t", 0, 5), TopicPartition("t", 1, -1001)]
    fake.give("list_consumer_group_offsets", {"g": done(SimpleNamespace(topic_partitions=offsets))})
    assert cluster.committed("g") == {("t", 0): 5}


def test_topic_changes_are_passed_to_the_client(fake: FakeAdmin, cluster: Admin) -> None:
    resource = admin_client.ConfigResource(admin_client.ResourceType.TOPIC, "t")
    fake.give("incremental_alter_configs", {resource: done(None)})
    fake.give("create_partitions", {"t": done(None)})
    fake.give("delete_records", {TopicPartition("t", 0): done(SimpleNamespace(low_watermark=5))})
    cluster.alter_topic("t", {"retention.ms": "5"}, ["segment.ms"], validate_only=True)
    cluster.add_partitions("t", 4, validate_only=False)
    assert cluster.delete_records({("t", 0): 5}) == {("t", 0): 5}
    assert cluster.delete_records({}) == {}
    (_, ((asked,),)), (_, ((new,),)), (_, ((at,),)) = fake.asked
    entries = {entry.name: (entry.value, entry.incremental_operation) for entry in asked.incremental_configs}
    assert entries == {
        "retention.ms": ("5", admin_client.AlterConfigOpType.SET),
        "segment.ms": (None, admin_client.AlterConfigOpType.DELETE),
    }
    assert (new.topic, new.new_total_count, at.offset) == ("t", 4, 5)


def test_the_description_sorts_brokers_and_allows_no_controller(fake: FakeAdmin, cluster: Admin) -> None:
    nodes = [SimpleNamespace(id=number, host="h", port=9092, rack=None) for number in (2, 1)]
    fake.give("describe_cluster", done(SimpleNamespace(cluster_id="c", controller=None, nodes=nodes)))
    found = cluster.description()
    assert (found.id, found.controller, [broker.id for broker in found.brokers]) == ("c", -1, [1, 2])


def test_offsets_at_returns_minus_one_after_the_last_record(fake: FakeAdmin, cluster: Admin) -> None:
    fake.give("list_offsets", {TopicPartition("t", 0): done(SimpleNamespace(offset=-1))})
    assert cluster.offsets_at({("t", 0): 1000}) == {("t", 0): -1}
    assert cluster.offsets_at({}) == {}


def test_commit_raises_partition_errors_and_delete_succeeds(fake: FakeAdmin, cluster: Admin) -> None:
    good = SimpleNamespace(error=None)
    bad = SimpleNamespace(error=KafkaError(25))
    fake.give(
        "alter_consumer_group_offsets",
        {"g": done(SimpleNamespace(topic_partitions=[good]))},
        {"g": done(SimpleNamespace(topic_partitions=[good, bad]))},
    )
    fake.give("delete_consumer_groups", {"g": done(None)})
    cluster.commit("g", {("t", 0): 5})
    with pytest.raises(KafkaException):
        cluster.commit("g", {("t", 0): 5})
    cluster.delete_group("g")


def test_broker_configs_have_their_sources(fake: FakeAdmin, cluster: Admin) -> None:
    entry = SimpleNamespace(value="1", source=ConfigSource.STATIC_BROKER_CONFIG.value)
    fake.give(
        "describe_configs", {admin_client.ConfigResource(admin_client.ResourceType.BROKER, "7"): done({"a": entry})}
    )
    assert cluster.broker_configs(7) == [ConfigDescription("a", "1", "STATIC_BROKER_CONFIG")]


def test_waiting_ends_when_a_lasting_cause_is_found(
    monkeypatch: pytest.MonkeyPatch, fake: FakeAdmin, cluster: Admin
) -> None:
    """An answer that never comes: the client reports an error, and the cluster turns out to be out of reach."""
    monkeypatch.setattr(admin_client, "_CHECK_EVERY_S", 0.0)
    monkeypatch.setattr(connectivity, "find_lasting_cause", lambda _connection: AdvertisedUnreachable("elsewhere"))
    fake.give("delete_topics", {"a": Future()})
    fake.give("poll", lambda: cluster._watch("an error"))
    with pytest.raises(AdvertisedUnreachable, match="elsewhere"):
        cluster.delete_topic("a")


def test_a_lasting_cause_ends_the_wait_for_a_coordinator(
    monkeypatch: pytest.MonkeyPatch, fake: FakeAdmin, cluster: Admin
) -> None:
    monkeypatch.setattr(connectivity, "USUAL_WAIT_S", -1.0)
    monkeypatch.setattr(connectivity, "find_lasting_cause", lambda _connection: LogDirUnwritable("full"))
    fake.give("delete_consumer_groups", {"g": done(KafkaError.COORDINATOR_NOT_AVAILABLE)})
    with pytest.raises(LogDirUnwritable, match="full"):
        cluster.delete_group("g")


def test_input_that_librdkafka_would_mangle_is_rejected(shared_connection: Connection) -> None:
    cluster = Admin(shared_connection)
    cluster.create_topic("kept", 1, 1, {})
    for change in (
        lambda: cluster.delete_topic("kept\0 and more"),
        lambda: cluster.alter_topic("kept", {"retention.ms": "1\0 day"}, [], validate_only=False),
        lambda: cluster.add_partitions("kept", 0, validate_only=False),
        lambda: cluster.create_topic("wide", 1, 100_000, {}),
    ):
        with pytest.raises(errors.KafkaError) as rejected:
            change()
        assert rejected.value.code is errors.ErrorCode.INVALID_REQUEST
    assert not any(config.own for config in cluster.topic_configs("kept"))

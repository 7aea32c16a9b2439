"""Directories of replicas in the metadata."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import Refusal
from moldau.core.base.ids import uuid_from_text, uuid_text
from moldau.core.metadata.brokers import broker_records
from moldau.core.metadata.brokers.log_directories import (
    decide_assignment,
    decide_cordon,
    decide_online,
    directory_of,
    is_directory_online,
    leaderless_in_offline_dirs,
    offline_replicas,
)
from moldau.core.metadata.image.metadata_image import (
    MIGRATING_DIRECTORY,
    NO_LEADER,
    UNASSIGNED_DIRECTORY,
    MetadataImage,
    PartitionImage,
)
from moldau.core.metadata.topics.topic_creation import NewTopic
from tests.support.metadata.images import EMPTY, created, registration, replayed, with_brokers, with_topics

ONE, TWO, THREE = (bytes([n] * 16) for n in (1, 2, 3))


def registered(*online: bytes, image: MetadataImage = EMPTY) -> MetadataImage:
    decision = broker_records.decide_registration(registration(directories=online), image.offset + 1)
    return replayed(image, decision.records)


def assigned(image: MetadataImage, name: str, *wanted: bytes, broker_id: int = 1) -> MetadataImage:
    id = image.topics_by_name[name].id
    for decision in decide_assignment(image, broker_id, {(id, index): each for index, each in enumerate(wanted)}):
        image = replayed(image, decision.records)
    return image


def parts(image: MetadataImage, name: str = "a") -> tuple[PartitionImage, ...]:
    return image.topics_by_name[name].partitions


def test_a_broker_with_several_directories_says_where_it_put_a_replica() -> None:
    image = with_topics(NewTopic("a", 2), image=registered(ONE, TWO))
    assert [each.directories for each in parts(image)] == [(UNASSIGNED_DIRECTORY,)] * 2
    image = assigned(image, "a", ONE, TWO)
    assert [each.directories for each in parts(image)] == [(ONE,), (TWO,)]
    assert [(each.leader, each.leader_epoch, each.partition_epoch) for each in parts(image)] == [(1, 0, 1)] * 2
    id = image.topics_by_name["a"].id
    same = {(id, 0): ONE, (id, 9): ONE, (b"?" * 16, 0): ONE}
    assert list(decide_assignment(image, 1, same)) == []
    assert list(decide_assignment(image, 7, {(id, 0): TWO})) == []


def test_other_replicas_keep_theirs() -> None:
    image = with_topics(NewTopic("a", 1, 2), image=with_brokers((1, 2)))
    before = parts(image)[0]
    after = parts(assigned(image, "a", THREE, broker_id=2))[0]
    assert directory_of(after, 2) == THREE
    assert directory_of(after, 1) == directory_of(before, 1)
    assert directory_of(after, 9) == UNASSIGNED_DIRECTORY


def test_reserved_ids_are_those_that_apache_kafka_writes() -> None:
    shown = [uuid_text(each) for each in (MIGRATING_DIRECTORY, UNASSIGNED_DIRECTORY)]
    assert shown == ["AAAAAAAAAAAAAAAAAAAAAA", "AAAAAAAAAAAAAAAAAAAAAQ"]


def test_only_known_and_placeholder_directories_count_as_online() -> None:
    assert is_directory_online((), ONE)
    assert is_directory_online((ONE,), ONE)
    assert is_directory_online((ONE,), UNASSIGNED_DIRECTORY)
    assert is_directory_online((ONE,), MIGRATING_DIRECTORY)
    assert not is_directory_online((ONE,), TWO)
    assert not is_directory_online((ONE,), uuid_from_text("AAAAAAAAAAAAAAAAAAAAAg"))  # Kafka's "lost"


def test_partitions_of_a_lost_directory_have_no_leader_until_it_is_back() -> None:
    image = assigned(with_topics(NewTopic("a", 3), image=registered(ONE, TWO)), "a", ONE, TWO, TWO)
    for decision in decide_online(image, 1, (ONE,)):
        image = replayed(image, decision.records)
    assert image.brokers[1].directories == (ONE,)
    assert image.brokers[1].live
    assert [each.leader for each in parts(image)] == [1, NO_LEADER, NO_LEADER]
    assert [each.isr for each in parts(image)] == [(1,)] * 3
    assert [offline_replicas(image, each) for each in parts(image)] == [[], [1], [1]]
    assert list(decide_online(image, 1, (ONE,))) == []
    assert list(decide_online(image, 9, (ONE,))) == []

    lost = registered(ONE, image=image)
    for claim in broker_records.decide_startup_leaders(lost, 1):
        lost = replayed(lost, claim.records)
    assert [each.leader for each in parts(lost)] == [1, NO_LEADER, NO_LEADER]

    back = registered(TWO, ONE, image=lost)
    for claim in broker_records.decide_startup_leaders(back, 1):
        back = replayed(back, claim.records)
    assert [each.leader for each in parts(back)] == [1, 1, 1]
    assert [offline_replicas(back, each) for each in parts(back)] == [[], [], []]


def test_a_directory_that_is_gone_at_a_start_leads_nothing() -> None:
    image = assigned(with_topics(NewTopic("a", 2), image=registered(ONE, TWO)), "a", ONE, TWO)
    image = registered(ONE, image=image)
    for claim in broker_records.decide_startup_leaders(image, 1):
        image = replayed(image, claim.records)
    assert [(each.leader, each.leader_epoch) for each in parts(image)] == [(1, 1), (NO_LEADER, 1)]


def test_partitions_without_a_directory_are_named() -> None:
    image = assigned(with_topics(NewTopic("a", 2), image=registered(ONE, TWO)), "a", ONE, TWO)
    assert leaderless_in_offline_dirs(image, 1) == []
    for decision in decide_online(image, 1, [ONE]):
        image = replayed(image, decision.records)
    assert leaderless_in_offline_dirs(image, 1) == ["a-1"]
    assert leaderless_in_offline_dirs(image, 9) == [], "it was unregistered while it started"


def test_directory_decisions_are_chunked(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("moldau.core.metadata.decision.CHUNK", 2)
    image = with_topics(NewTopic("a", 3), image=registered(ONE, TWO))
    id = image.topics_by_name["a"].id
    wanted = {(id, index): TWO for index in range(3)}
    assert [len(each.records) for each in decide_assignment(image, 1, wanted)] == [2, 1]
    image = assigned(image, "a", TWO, TWO, TWO)
    assert [len(each.records) for each in decide_online(image, 1, (ONE,))] == [2, 2]


def test_replicas_of_brokers_that_are_gone_are_offline() -> None:
    image = with_topics(NewTopic("a", 1, 2), image=with_brokers((1, 2)))
    partition = parts(image)[0]
    assert offline_replicas(image, partition) == []
    assert offline_replicas(image, partition._replace(replicas=(1, 2, 7))) == [7]


def test_a_broker_whose_directories_are_all_cordoned_gets_no_partitions() -> None:
    image = registered(ONE, TWO)
    for cordoned, code in (((ONE,), None), ((ONE, TWO), 38), ((), None)):
        for decision in decide_cordon(image, 1, cordoned):
            image = replayed(image, decision.records)
        assert set(image.brokers[1].cordoned or ()) == set(cordoned)
        (made,) = created(image, NewTopic("a"))[1].values()
        assert (made.code if isinstance(made, Refusal) else None) == code
    assert list(decide_cordon(image, 1, ())) == [], "nothing changes"

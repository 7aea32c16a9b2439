"""The controller: nothing is seen or answered before it is committed, and failed appends leave no trace."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.core.base.errors import ErrorCode, Refusal, StorageError
from moldau.core.base.pending import Pending
from moldau.core.log.config import LogConfig
from moldau.core.metadata import record_serde
from moldau.core.metadata.features import DEFAULT_LEVELS
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.loader import MetadataLoader
from moldau.core.metadata.topics.partition_creation import NewPartitions
from moldau.core.metadata.topics.topic_creation import CreatedTopic, NewTopic, TopicDefaults
from moldau.core.metadata.topics.topic_records import TopicToDelete
from moldau.core.protocol.stored.metadata import (
    BeginTransactionRecord,
    FeatureLevelRecord,
    RemoveTopicRecord,
)
from moldau.core.quorum.config import QuorumConfig
from tests.support.metadata.broker_requests import beat, registration_of
from tests.support.metadata.images import registration
from tests.support.metadata.manual_log import Node
from tests.support.scale import examples


def started(node: Node | None = None) -> Node:
    node = node or Node()
    pending = node.controller.start(registration(directories=node.identity.directory_ids))
    assert not pending.done
    node.log.sync()
    assert pending.value is True
    return node


def committed(node: Node, pending: Pending[Any]) -> Any:
    assert not pending.done
    node.log.sync()
    assert pending.done
    return pending.value


def test_a_first_start_publishes_its_image_after_the_log_is_synced() -> None:
    node = Node()
    pending = node.controller.start(registration())
    assert node.controller.image.offset == -1
    assert not pending.done
    node.log.sync()
    assert pending.value is True
    image = node.controller.image
    assert image.cluster_id == node.identity.cluster_id
    assert image.features == DEFAULT_LEVELS
    assert image.brokers[1].live
    assert image.brokers[1].epoch == node.controller.broker_epoch
    assert image.epoch == node.quorum.epoch == 1
    assert image.offset == node.log.end_offset - 1


def test_a_topic_is_seen_and_answered_when_it_is_committed() -> None:
    node = started()
    seen: list[tuple[MetadataImage, MetadataImage]] = []
    node.controller.on_image.append(lambda new, old: seen.append((new, old)))
    before = node.controller.image
    pending = node.controller.create_topics([NewTopic("orders", 2)])
    assert "orders" not in node.controller.image.topics_by_name
    answers = committed(node, pending)
    assert isinstance(answers["orders"], CreatedTopic)
    assert seen == [(node.controller.image, before)]
    assert len(node.controller.image.topics_by_name["orders"].partitions) == 2


def test_the_next_request_is_decided_over_what_was_appended() -> None:
    node = started()
    first = node.controller.create_topics([NewTopic("orders")])
    second = node.controller.create_topics([NewTopic("orders")])
    deletion = node.controller.delete_topics([TopicToDelete("orders")])
    assert not second.done
    node.log.sync()
    assert isinstance(first.value["orders"], CreatedTopic)  # type: ignore[index]
    assert second.value["orders"].code == ErrorCode.TOPIC_ALREADY_EXISTS  # type: ignore[index,union-attr]
    assert deletion.value[0].refusal is None  # type: ignore[index,union-attr]
    assert node.controller.image.topics_by_name == {}


def test_answers_come_in_order_and_only_up_to_what_is_synced() -> None:
    node = started()
    first = node.controller.create_topics([NewTopic("a")])
    end = node.log.end_offset
    second = node.controller.create_topics([NewTopic("b")])
    node.log.sync(end)
    assert first.done
    assert not second.done
    assert list(node.controller.image.topics_by_name) == ["a"]
    node.log.sync()
    assert second.done


def test_validate_only_creates_no_topic() -> None:
    node = started()
    end = node.log.end_offset
    pending = node.controller.create_topics([NewTopic("a")], validate_only=True)
    assert isinstance(pending.value["a"], CreatedTopic)  # type: ignore[index]
    assert node.log.end_offset == end


def test_a_request_without_time_left_times_out_at_once() -> None:
    node = started()
    late = Refusal(ErrorCode.REQUEST_TIMED_OUT)
    assert node.controller.create_topics([NewTopic("a")], timeout_ms=0).value == late
    assert node.controller.delete_topics([TopicToDelete("a")], timeout_ms=-1).value == late


def test_a_slow_commit_times_the_request_out_but_still_takes_effect() -> None:
    node = started()
    short = node.controller.create_topics([NewTopic("a")], timeout_ms=100)
    long = node.controller.create_topics([NewTopic("b")], timeout_ms=10_000)
    node.clock.advance(100)
    node.controller.tick()
    assert short.value == Refusal(ErrorCode.REQUEST_TIMED_OUT)
    assert not long.done
    node.log.sync()
    assert set(node.controller.image.topics_by_name) == {"a", "b"}
    assert long.done


def test_topics_are_ensured_once() -> None:
    node = started()
    first = node.controller.ensure_topics(["auto"])
    second = node.controller.ensure_topics(["auto", "a b"])
    assert not second.done, "the topic is not committed yet"
    node.log.sync()
    assert isinstance(first.value["auto"], CreatedTopic)
    codes = [refusal.code for refusal in second.value.values()]
    assert codes == [ErrorCode.TOPIC_ALREADY_EXISTS, ErrorCode.INVALID_TOPIC_EXCEPTION]


def test_the_offsets_topic_is_created_with_its_required_settings() -> None:
    node = started()
    committed(node, node.controller.ensure_topics(["__consumer_offsets"]))
    image = node.controller.image
    topic = image.topics_by_name["__consumer_offsets"]
    assert len(topic.partitions) == 4
    assert topic.partitions[0].replicas == (1,)
    assert image.config(2, "__consumer_offsets") == {"cleanup.policy": "compact"}


@pytest.mark.parametrize(("side_by_side", "copies"), [(False, 3), (True, 2)])
def test_internal_topics_are_not_on_one_machine_twice(side_by_side: bool, copies: int) -> None:
    node = started(Node(side_by_side=side_by_side))
    for id in (2, 3):
        request = registration_of(node, id)
        request.rack = "another machine"
        committed(node, node.controller.membership.register_broker(request))
        beat(node, id)
    committed(node, node.controller.ensure_topics(["__consumer_offsets"]))
    partitions = node.controller.image.topics_by_name["__consumer_offsets"].partitions
    assert {len(partition.replicas) for partition in partitions} == {copies}


@pytest.mark.parametrize(
    ("brokers", "topic", "cluster_minimum", "replicas", "minimum"),
    [
        (1, NewTopic("a"), 1, 1, None),
        (2, NewTopic("a"), 1, 2, None),  # a minimum of two would stop writes at each restart
        (3, NewTopic("a"), 1, 3, "2"),
        (5, NewTopic("a"), 1, 3, "2"),
        (5, NewTopic("a", 1, 4), 1, 4, "2"),
        (3, NewTopic("a", 1, 1), 1, 1, None),
        (3, NewTopic("a", configs=[("min.insync.replicas", "1")]), 1, 3, "1"),
        (3, NewTopic("a"), 3, 3, None),
    ],
)
def test_replicas_and_their_minimum_follow_the_size_of_the_cluster(brokers, topic, cluster_minimum, replicas, minimum):
    defaults = TopicDefaults(replication_factor=-1, min_insync_replicas=2)
    node = started(Node(defaults=defaults, topics=LogConfig(min_insync_replicas=cluster_minimum)))
    for id in range(2, brokers + 1):
        committed(node, node.controller.membership.register_broker(registration_of(node, id)))
        beat(node, id)
    assert committed(node, node.controller.create_topics([topic]))["a"].replication_factor == replicas
    image = node.controller.image
    assert (len(image.partition("a", 0).replicas), image.config(2, "a").get("min.insync.replicas")) == (
        replicas,
        minimum,
    )


def test_producer_id_blocks_are_not_reused_after_a_restart() -> None:
    node = started()
    assert committed(node, node.controller.allocate_producer_ids()) == range(1000)
    again = started(node.again())
    assert committed(again, again.controller.allocate_producer_ids()) == range(1000, 2000)


def test_settings_without_effect_are_logged(caplog: pytest.LogCaptureFixture) -> None:
    node = started()
    committed(node, node.controller.create_topics([NewTopic("a", configs=[("preallocate", "true")])]))
    assert "topic a: accepted but not acted on in this release: preallocate" in caplog.text


def test_a_restart_finds_everything_and_raises_the_leader_epochs() -> None:
    node = started()
    committed(node, node.controller.create_topics([NewTopic("a", 3, configs=[("retention.ms", "5")]), NewTopic("b")]))
    again = started(node.again())
    image = again.controller.image
    assert again.quorum.epoch == image.epoch == 2
    assert image.config(2, "a") == {"retention.ms": "5"}
    for topic in image.topics_by_name.values():
        assert topic.id == node.controller.image.topics_by_name[topic.name].id
        assert {partition.leader_epoch for partition in topic.partitions} == {1}
    assert image.brokers[1].epoch > node.controller.broker_epoch


def test_a_failed_append_leaves_no_trace_in_the_image() -> None:
    node = started()
    kept = node.controller.create_topics([NewTopic("kept")])
    end = node.log.end_offset
    lost = node.controller.create_topics([NewTopic("lost")])
    node.log.fail(end)
    assert lost.value == Refusal(ErrorCode.KAFKA_STORAGE_ERROR, "the metadata log could not be written")
    assert not kept.done
    again = node.controller.create_topics([NewTopic("lost")])
    node.log.sync()
    assert kept.done
    assert isinstance(again.value["lost"], CreatedTopic)  # type: ignore[index]
    assert set(node.controller.image.topics_by_name) == {"kept", "lost"}


def test_a_broken_disk_fails_everyone_who_waits() -> None:
    node = started()
    waiting = node.controller.create_topics([NewTopic("a")])
    node.log.break_disk()
    assert isinstance(waiting.value, Refusal)
    assert waiting.value.code == ErrorCode.KAFKA_STORAGE_ERROR
    refused = node.controller.create_topics([NewTopic("b")]).value
    assert isinstance(refused, Refusal)
    assert refused.code == ErrorCode.KAFKA_STORAGE_ERROR


def test_before_the_start_there_is_no_controller() -> None:
    node = Node()
    node.controller.writer.latest = started().controller.image
    for name in ("a", "not a name"):  # it is not judged here at all
        answer = node.controller.create_topics([NewTopic(name)]).value
        assert isinstance(answer, Refusal)
        assert answer.code == ErrorCode.NOT_CONTROLLER


def test_a_transaction_that_nobody_ended_is_aborted() -> None:
    node = started()
    level = FeatureLevelRecord(name="some.version", feature_level=1)
    assert isinstance(
        node.quorum.append([record_serde.encode(BeginTransactionRecord()), record_serde.encode(level)]), int
    )
    again = started(node.again())
    assert "some.version" not in again.controller.image.features
    committed(again, again.controller.create_topics([NewTopic("a")]))
    third = started(again.again())
    assert "a" in third.controller.image.topics_by_name
    assert "some.version" not in third.controller.image.features


def test_metadata_that_cannot_be_replayed_stops_the_start() -> None:
    node = started()
    node.quorum.append([record_serde.encode(RemoveTopicRecord(topic_id=b"x" * 16))])
    with pytest.raises(StorageError, match="cannot be replayed"):
        node.again().controller.start(registration())


def test_metadata_of_another_format_stops_the_start() -> None:
    node = started()
    node.quorum.append([record_serde.encode(FeatureLevelRecord(name="metadata.version", feature_level=33))])
    with pytest.raises(StorageError, match="needs a newer release"):
        node.again().controller.start(registration())


def replay_of(node: Node) -> MetadataImage:
    """What the log and the newest snapshot say now."""
    loader = MetadataLoader(MetadataImage(cluster_id=node.identity.cluster_id))
    for entry in node.again().quorum.recover():
        loader.replay(
            [record_serde.decode(value) for value in entry.values], entry.last_offset, entry.epoch, entry.timestamp_ms
        )
    return loader.image()


@settings(max_examples=examples(10), deadline=None)
@given(st.data())
def test_the_image_equals_the_replayed_log_after_any_operations(data: st.DataObject) -> None:
    """Creations, deletions, failures and restarts in any order, with snapshots every few records."""
    node = started(Node(config=QuorumConfig(snapshot_bytes=data.draw(st.sampled_from([1, 600, 1 << 20])))))
    names = st.sampled_from(["a", "b", "c.d", "c_d"])
    for _ in range(data.draw(st.integers(1, 15))):
        action = data.draw(st.sampled_from(["create", "delete", "ids", "sync", "fail", "restart"]))
        if action == "create":
            topic = NewTopic(data.draw(names), data.draw(st.integers(1, 3)), configs=[("flush.messages", "1")])
            node.controller.create_topics([topic])
        elif action == "delete":
            node.controller.delete_topics([TopicToDelete(data.draw(names))])
        elif action == "ids":
            node.controller.allocate_producer_ids()
        elif action == "sync":
            node.log.sync()
            node.deferred.run()
        elif action == "fail":
            ends = [base for base in node.log.stored if base >= node.log.synced_offset]
            if ends:
                node.log.fail(data.draw(st.sampled_from(ends)))
        else:
            node = started(node.again())
        latest = node.controller.latest
        stored = replay_of(node)
        for area in ("brokers", "topics_by_id", "topics_by_name", "similar_names", "configs", "features"):
            assert getattr(latest, area) == getattr(stored, area), area
        assert latest.next_producer_id == stored.next_producer_id
    node.log.sync()
    assert node.controller.image is node.controller.latest


def test_partitions_are_added_when_that_is_committed() -> None:
    node = started()
    committed(node, node.controller.create_topics([NewTopic("t", 1)]))
    assert node.controller.create_partitions([NewPartitions("t", 2)], timeout_ms=0).value == Refusal(
        ErrorCode.REQUEST_TIMED_OUT
    )
    dry = node.controller.create_partitions([NewPartitions("t", 2), NewPartitions("z", 1)], validate_only=True)
    assert dry.value == {"t": None, "z": Refusal(ErrorCode.UNKNOWN_TOPIC_OR_PARTITION)}
    pending = node.controller.create_partitions([NewPartitions("t", 3)])
    assert len(node.controller.image.topics_by_name["t"].partitions) == 1
    assert committed(node, pending) == {"t": None}
    assert len(node.controller.image.topics_by_name["t"].partitions) == 3

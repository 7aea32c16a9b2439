"""Acquiring and acknowledging over the wire."""

import random
import shutil

import pytest
from confluent_kafka import Producer

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.share.in_flight import ACCEPT, REJECT, RELEASE
from moldau.core.metadata.topics.topic_names import SHARE_STATE
from moldau.core.protocol.batch import Record, build_batch
from moldau.core.protocol.messages import create_partitions, delete_records
from moldau.core.protocol.messages import delete_share_group_offsets as delete_offsets
from moldau.core.protocol.messages import initialize_share_group_state as initialize
from moldau.core.protocol.messages.delete_groups import DeleteGroupsRequest
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from moldau.core.protocol.messages.share_acknowledge import ShareAcknowledgeResponse
from moldau.core.protocol.messages.share_fetch import ShareFetchResponse
from moldau.core.protocol.messages.share_group_heartbeat import ShareGroupHeartbeatRequest
from tests.support.brokers.in_process import HeldFiles
from tests.support.coordinators.share_queue import Queue, share_broker
from tests.support.waiting import readable, wait_until
from tests.support.wire import batches
from tests.support.wire.share_member import call, progress, reset_offset
from tests.support.wire.simple_requests import Place, new_topic, produce


def test_members_get_different_batches_of_one_partition(queue):
    queue.produce(3, 3, 3)
    one = queue.member()
    other = queue.member()
    assert one.fetch(2) == [(0, 2, 1)]
    assert other.fetch(2, strict=True) == [(3, 4, 1)]
    assert [record.offset for record in batches.read(bytes(other.result.records))] == [3, 4, 5]
    assert other.acknowledge(0, 2, ACCEPT) == ErrorCode.INVALID_RECORD_STATE
    assert one.acknowledge(0, 2, ACCEPT, RELEASE, REJECT) == 0
    assert queue.progress() == (1, 7)
    assert one.fetch() == [(1, 1, 2), (5, 5, 1), (6, 8, 1)]


@pytest.mark.parametrize(("policy", "last"), [("delete", 0), ("compact", 2)])
def test_a_group_can_limit_its_members_to_a_part_of_a_batch(queue, policy, last):
    queue.topic = new_topic(queue.wire, cleanup_policy=policy)
    queue.configure({"moldau.share.acquire.mode": "record_limit"})
    batch = build_batch([Record(offset, 0, b"key", b"job") for offset in range(3)])
    assert produce(queue.wire, Place(queue.topic, 0), batch).error_code == 0
    assert queue.member().fetch(1) == [(0, last, 1)]


@pytest.mark.slow
def test_a_backoff_wakes_a_waiting_fetch_and_outlives_the_last_session(queue):
    queue.configure({"moldau.share.retry.backoff.ms": 50})
    queue.produce(1)
    member = queue.member()
    member.fetch()
    assert member.acknowledge(0, 0, RELEASE) == 0
    assert member.fetch(wait_ms=600_000) == [(0, 0, 2)]
    queue.configure({"moldau.share.retry.backoff.ms": 300_000})
    assert member.acknowledge(0, 0, RELEASE) == 0
    member.wire.close()
    sessions = queue.broker.broker.handling.services.share.sessions
    wait_until(lambda: not sessions.groups[queue.group].sessions, "the session has ended")
    queue.produce(1)
    queue.broker.on_loop(lambda: sessions.tick(sessions.env.clock.monotonic_ms()))
    assert queue.member().fetch() == [(1, 1, 1)]


def test_batches_that_were_read_ahead_are_delivered_as_they_were_asked_for(queue):
    dice = random.Random(1)
    sizes = [dice.randint(1, 5) for _ in range(150)]
    queue.produce(*sizes)
    member = queue.member()
    offset = 0
    while offset < sum(sizes):
        request = member.fetch_request(dice.randint(1, 20))
        request.max_bytes = dice.choice([1, 300, 1 << 20])
        (part,) = call(member.wire, request).responses[0].partitions
        last = part.acquired_records[-1].last_offset
        assert [record.offset for record in batches.read(bytes(part.records))] == list(range(offset, last + 1))
        assert len(part.records) <= max(request.max_bytes, 130)
        assert last - offset < request.max_records + 5
        offset = last + 1


def test_a_closed_connection_releases_its_records_to_a_waiting_member(queue):
    queue.produce(2)
    one = queue.member()
    other = queue.member()
    assert one.fetch() == [(0, 1, 1)]
    sent = other.wire.send(other.fetch_request(wait_ms=600_000), 2)
    queue.broker.turns(10)
    one.wire.close()
    (acquired,) = other.wire.receive(sent, ShareFetchResponse, 2).responses[0].partitions[0].acquired_records
    assert (acquired.first_offset, acquired.last_offset, acquired.delivery_count) == (0, 1, 2)


def test_an_expired_lock_gives_the_record_to_another_member(queue):
    queue.configure({"share.record.lock.duration.ms": 1000})
    queue.produce(1)
    one = queue.member()
    other = queue.member()
    assert one.fetch() == [(0, 0, 1)]
    assert other.fetch(wait_ms=600_000) == [(0, 0, 2)]
    assert one.acknowledge(0, 0, ACCEPT) == ErrorCode.INVALID_RECORD_STATE


def test_latest_is_stored_before_any_fetch(queue):
    queue.configure({"share.auto.offset.reset": "latest"})
    queue.produce(5)
    member = queue.member()
    wait_until(lambda: queue.progress() == (5, 0), "the start offset is stored")
    queue.produce(1)
    assert member.fetch() == [(5, 5, 1)]


def test_a_marker_is_never_acquired_alone(queue):
    producer = Producer({"bootstrap.servers": f"127.0.0.1:{queue.broker.port}", "transactional.id": queue.group})
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce(queue.topic.name, b"job")
    producer.flush(30)
    member = queue.member()
    assert member.fetch() == [(0, 0, 1)]
    assert member.acknowledge(0, 0, ACCEPT) == 0
    producer.commit_transaction(30)
    wait_until(lambda: not member.fetch(wait_ms=10) and queue.progress() == (2, 0), "the marker is finished")


def test_the_connection_of_a_busy_member_is_not_idle(tmp_path):
    with share_broker(tmp_path) as broker, Queue(broker) as queue:
        queue.produce(1)
        member = queue.member()
        assert member.fetch() == [(0, 0, 1)]

        def kept_connections(hours):
            later_ms = broker.broker.env.clock.monotonic_ms() + hours * 3_600_000
            return sum(not session.timeout_reason(later_ms) for session in broker.broker.listeners.clients._sessions)

        broker.on_loop(lambda: kept_connections(0))  # notes the responses so far as activity
        assert broker.on_loop(lambda: kept_connections(1)) == 1


def test_an_added_partition_is_read_from_its_start_despite_latest(queue):
    queue.configure({"share.auto.offset.reset": "latest"})
    queue.member().leave()
    topics = [create_partitions.CreatePartitionsTopic(queue.topic.name, 2, None)]
    assert call(queue.wire, create_partitions.CreatePartitionsRequest(topics, 5000)).results[0].error_code == 0
    queue.produce(4, partition=1)
    assert progress(queue.wire, queue.group)[queue.topic.name, 1] == (0, 4)
    assert queue.member(1).fetch() == [(0, 3, 1)]


def test_recreated_topics_are_read_from_their_start_despite_latest(queue):
    def subscribe(topic):
        queue.topic = topic
        queue.member().leave()

    queue.configure({"share.auto.offset.reset": "latest"})
    topics = [queue.topic, new_topic(queue.wire)]
    for topic in topics:
        subscribe(topic)
    call(queue.wire, DeleteTopicsRequest([DeleteTopicState(topic.name) for topic in topics], timeout_ms=5000))
    for topic in topics:
        queue.topic = new_topic(queue.wire, name=topic.name)
        queue.produce(4)
        assert queue.member().fetch() == [(0, 3, 1)]


@pytest.mark.slow
@pytest.mark.parametrize("moved_by", ["acknowledgement", "reset"])
def test_new_records_at_the_offsets_of_lost_ones_are_delivered(tmp_path, caplog, moved_by):
    data = tmp_path / "data"
    earlier = tmp_path / "earlier"
    with share_broker(data) as broker, Queue(broker) as before:
        before.produce(3)
    log = data / f"{before.topic.name}-0"
    shutil.copytree(log, earlier)
    with share_broker(data) as broker, Queue(broker, before) as queue:
        queue.produce(3)
        member = queue.member()
        if moved_by == "reset":
            member.leave()
            assert reset_offset(queue.wire, queue.group, queue.topic, 6) == 0
        else:
            assert member.fetch() == [(0, 5, 1)]
            assert member.acknowledge(0, 5, ACCEPT) == 0
    shutil.rmtree(log)
    earlier.rename(log)
    with share_broker(data) as broker, Queue(broker, before) as queue:
        queue.produce(5)  # before the first fetch, so the log is longer than the state
        assert queue.member().fetch() == [(3, 7, 1)]
    assert "the group was at offset 6, but the log has other records from 3" in caplog.text


@pytest.mark.slow
def test_an_idle_group_notices_lost_records_and_keeps_its_earlier_acknowledgements(tmp_path):
    data = tmp_path / "data"
    earlier = tmp_path / "earlier"
    with share_broker(data) as broker, Queue(broker) as before:
        before.produce(3)
    log = data / f"{before.topic.name}-0"
    shutil.copytree(log, earlier)
    with share_broker(data) as broker, Queue(broker, before) as queue:
        queue.produce(3)
        member = queue.member()
        assert member.fetch() == [(0, 5, 1)]
        assert member.acknowledge(0, 5, RELEASE, *[ACCEPT] * 5) == 0
    shutil.rmtree(log)
    earlier.rename(log)
    with share_broker(data) as broker, Queue(broker, before) as queue:
        queue.produce(2)
        wait_until(lambda: queue.progress() == (0, 3), "the new jobs count")
        assert queue.member().fetch() == [(0, 0, 2), (3, 4, 1)]


def test_a_topic_that_is_created_after_a_member_has_joined_is_read_from_its_start(queue):
    queue.configure({"share.auto.offset.reset": "latest"})
    call(queue.wire, DeleteTopicsRequest([DeleteTopicState(queue.topic.name)], timeout_ms=30_000))
    call(queue.wire, FindCoordinatorRequest(coordinator_keys=[queue.group]))
    join = ShareGroupHeartbeatRequest(queue.group, "early", 0, None, [queue.topic.name])
    wait_until(lambda: call(queue.wire, join).error_code == 0, "the member has joined")
    queue.topic = new_topic(queue.wire, name=queue.topic.name)
    queue.produce(3)
    assert queue.member().fetch() == [(0, 2, 1)]


def test_a_new_group_whose_name_has_state_skips_no_record(queue):
    queue.configure({"share.auto.offset.reset": "latest"})
    with Queue(queue.broker) as other:
        other.member()  # creates the internal topics
    queue.produce(3)
    topics = [initialize.InitializeStateData(queue.topic.id, [initialize.PartitionData(0, 4, 2)])]
    response = call(queue.wire, initialize.InitializeShareGroupStateRequest(queue.group, topics))
    assert response.results[0].partitions[0].error_code == 0
    assert queue.member().fetch() == [(0, 2, 1)]


def test_the_offsets_of_a_recreated_topic_can_be_deleted(queue):
    queue.member().leave()
    call(queue.wire, DeleteTopicsRequest([DeleteTopicState(queue.topic.name)], timeout_ms=30_000))
    new_topic(queue.wire, name=queue.topic.name)
    assert queue.progress() == (0, 0)
    topics = [delete_offsets.DeleteShareGroupOffsetsRequestTopic(queue.topic.name)]
    assert (
        call(queue.wire, delete_offsets.DeleteShareGroupOffsetsRequest(queue.group, topics)).responses[0].error_code
        == 0
    )
    assert queue.progress() is None


@pytest.mark.slow
def test_changes_of_the_leader_epoch_do_not_move_a_group_back(tmp_path):
    before = None
    offset = 0
    for size in (2, 0, 0, 3, 0, 1):
        with share_broker(tmp_path) as broker, Queue(broker, before) as queue:
            before, member = queue, queue.member()
            queue.produce(*[size] * bool(size))
            assert member.fetch(wait_ms=5000 if size else 50) == [(offset, offset + size - 1, 1)] * bool(size)
            offset += size
            assert member.acknowledge(0, offset - 1, ACCEPT) == 0


def test_deleted_records_are_skipped_with_a_warning(queue, caplog):
    queue.produce(2, 2, 2)
    member = queue.member()
    assert member.fetch(1) == [(0, 1, 1)]
    topics = [delete_records.DeleteRecordsTopic(queue.topic.name, [delete_records.DeleteRecordsPartition(0, 5)])]
    call(queue.wire, delete_records.DeleteRecordsRequest(topics, 5000))
    assert member.fetch() == [(5, 5, 1)]
    assert "up to 5 records below offset 5 were deleted" in caplog.text


@pytest.mark.parametrize("returns", [False, True])
@pytest.mark.parametrize("change", ["reset", "delete"])
def test_a_lingering_session_does_not_hide_a_change_of_the_offsets(queue, change, returns):
    def apply():
        if change == "reset":
            return reset_offset(queue.wire, queue.group, queue.topic, 0)
        return call(queue.wire, DeleteGroupsRequest([queue.group])).results[0].error_code

    queue.produce(3)
    old = queue.member()
    assert old.fetch() == [(0, 2, 1)]
    assert old.acknowledge(0, 2, ACCEPT) == 0
    assert apply() == ErrorCode.NON_EMPTY_GROUP
    old.leave()
    assert apply() == 0
    old.epoch = 0
    new = old.join() if returns else queue.member()
    assert (new.fetch(wait_ms=200) or new.fetch()) == [(0, 2, 1)]


def test_a_start_offset_beyond_the_log_does_not_skip_new_records(queue, caplog):
    queue.produce(2)
    queue.member().leave()
    assert reset_offset(queue.wire, queue.group, queue.topic, 100) == 0
    member = queue.member()
    assert member.fetch(wait_ms=10) == []
    wait_until(lambda: queue.progress() == (2, 0), "it has moved back")
    queue.produce(1)
    assert member.fetch() == [(2, 2, 1)]
    assert "the group was at offset 100, but the log ends at 2" in caplog.text


def test_no_acknowledgement_is_confirmed_before_it_is_synced(tmp_path):
    files = HeldFiles()
    with share_broker(tmp_path, files=files) as broker, Queue(broker) as queue:
        queue.produce(1)
        one = queue.member()
        late = queue.member()
        assert late.fetch(0) == []
        assert one.fetch() == [(0, 0, 1)]
        files.hold()
        sent = {}
        for member in (one, late):  # the second finds the record already accepted, but only in memory
            sent[member] = member.wire.send(member.acknowledge_request(0, 0, ACCEPT), 2)
            broker.turns(10)
        early = readable([one.wire.socket, late.wire.socket], 0)
        files.release()
        assert early == []
        for member in (one, late):
            assert (
                member.wire.receive(sent[member], ShareAcknowledgeResponse, 2).responses[0].partitions[0].error_code
                == 0
            )


@pytest.mark.slow
@pytest.mark.parametrize("durability", ["synced", "page-cache"])
def test_state_survives_pruning_and_a_restart(tmp_path, durability):
    settings = {
        "moldau.share.state.prune.records": "5",
        "share.coordinator.snapshot.update.records.per.snapshot": "3",
        "moldau.durability": durability,
    }
    with share_broker(tmp_path, settings) as broker, Queue(broker) as before:
        before.produce(10)
        member = before.member()
        assert member.fetch() == [(0, 9, 1)]
        for offset in range(10):
            assert member.acknowledge(offset, offset, RELEASE if offset in (2, 7) else ACCEPT) == 0
        wait_until(lambda: broker.broker.replicas.get(SHARE_STATE, 0).log.start_offset > 0, "the log is pruned")
    with share_broker(tmp_path, settings) as broker, Queue(broker, before) as queue:
        assert queue.member().fetch() == [(2, 2, 2), (7, 7, 2)]
        assert queue.progress() == (2, 2)


def test_partitions_take_turns_within_the_byte_limit(queue):
    topics = [create_partitions.CreatePartitionsTopic(queue.topic.name, 2, None)]
    assert call(queue.wire, create_partitions.CreatePartitionsRequest(topics, 5000)).results[0].error_code == 0
    member = queue.member()
    for member.partition in range(2):
        queue.produce(1, partition=member.partition)
        assert member.fetch() == [(0, 0, 1)]
    for index in range(2):
        queue.produce(1, 1, 1, partition=index)
    served = []
    for _ in range(4):
        request = member.fetch_request()
        request.max_bytes = 100  # more than one batch, less than two
        served.append([part.partition_index for part in call(member.wire, request).responses[0].partitions])
        assert member.acknowledge(0, 0, ACCEPT) == 0  # so every fetch has an even epoch
    assert served == [[0], [1], [0], [1]]


@pytest.mark.parametrize(("epochs", "keeps_locks"), [(1, True), (2, False)])
def test_state_is_loaded_again_if_another_broker_may_have_led(queue, epochs, keeps_locks):
    def raise_epoch():
        partition = queue.broker.broker.replicas.get(queue.topic.name, 0)
        partition.leader_epoch += epochs
        partition.notify_fetchers()

    queue.produce(1, 1)
    member = queue.member()
    assert member.fetch(1) == [(0, 0, 1)]
    queue.broker.on_loop(raise_epoch)
    assert member.fetch(1) == [(1, 1, 1) if keeps_locks else (0, 0, 1)]


def test_a_negative_start_offset_has_no_lag(queue):
    queue.produce(2)
    assert reset_offset(queue.wire, queue.group, queue.topic, -(1 << 63)) == 0
    assert queue.progress() == (-(1 << 63), -1)

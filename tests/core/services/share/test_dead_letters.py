"""Dead letters over the wire."""

import random

import pytest
from confluent_kafka import Producer

from moldau.core.base.errors import ErrorCode
from moldau.core.base.ids import uuid_text
from moldau.core.coordinators.share.in_flight import ACCEPT, REJECT, RELEASE
from moldau.core.metadata.configs.dead_letters import ENABLE, NAME_PREFIX, TOPIC
from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.protocol.batch import Record, build_batch, pack_batch, read_batches
from moldau.core.protocol.messages import delete_records, describe_configs
from moldau.core.protocol.messages import incremental_alter_configs as configs
from moldau.core.protocol.messages.delete_topics import DeleteTopicsRequest, DeleteTopicState
from moldau.core.services.share import dead_letters
from moldau.core.services.share.dead_letters import EXHAUSTED, HEADER_PREFIX, REJECTED
from tests.support.coordinators.share_queue import Queue, share_broker
from tests.support.waiting import wait_until
from tests.support.wire.share_member import call
from tests.support.wire.simple_requests import Topic, fetch_one, new_topic, produce

COPY = "errors.deadletterqueue.copy.record.enable"
AUTO_CREATE = "errors.deadletterqueue.auto.create.topics.enable"


def name_of(queue):
    return f"dlq.{queue.group}"


def enable(queue, *, copy=True, **topic_configs):
    new_topic(queue.wire, name=name_of(queue), **{ENABLE: "true"}, **topic_configs)
    queue.configure({TOPIC: name_of(queue), COPY: copy, "share.delivery.count.limit": 2})


def stored_batches(queue, name=None):
    return list(read_batches(fetch_one(queue.wire, Topic(name or name_of(queue))).records))


def letters(queue, name=None):
    return [record for batch in stored_batches(queue, name) for record in batch.records()]


def header(letter, name):
    return dict(letter.headers)[HEADER_PREFIX + name].decode()


def summary(queue):
    return [(int(header(letter, "offset")), letter.value, header(letter, "message")) for letter in letters(queue)]


def send(queue, *values, compression="none"):
    records = [Record(offset, 1, None, value) for offset, value in enumerate(values)]
    assert produce(queue.wire, queue.topic, build_batch(records, compression=compression)).error_code == 0


def acknowledge_all(member, kind):
    acquired = member.fetch(2000)
    return member.acknowledge(acquired[0][0], acquired[-1][1], kind)


def configure_cluster(queue, settings):
    changes = [configs.AlterableConfig(key, 0, value) for key, value in settings.items()]
    request = configs.IncrementalAlterConfigsRequest([configs.AlterConfigsResource(ResourceType.BROKER, "", changes)])
    assert call(queue.wire, request).responses[0].error_code == 0


def delete_topic(queue):
    assert (
        not call(queue.wire, DeleteTopicsRequest([DeleteTopicState(name_of(queue))], timeout_ms=30_000))
        .responses[0]
        .error_code
    )


@pytest.mark.parametrize("copy", [True, False])
def test_a_rejection_is_confirmed_after_its_dead_letter_is_stored(queue, copy):
    enable(queue, copy=copy)
    queue.produce(1)
    own = [("trace", b"7"), ("empty", None)]
    produce(queue.wire, queue.topic, build_batch([Record(0, 1, b"k", b"v", [*own, (HEADER_PREFIX + "offset", b"9")])]))
    member = queue.member()
    assert member.fetch() == [(0, 1, 1)]
    assert member.acknowledge(0, 1, ACCEPT, REJECT) == 0
    (letter,) = letters(queue)
    assert (letter.key, letter.value) == ((b"k", b"v") if copy else (None, None))
    assert letter.headers == [
        *([*own, ("__dlq.errors.original.offset", b"9")] if copy else []),
        ("__dlq.errors.topic", queue.topic.name.encode()),
        ("__dlq.errors.partition", b"0"),
        ("__dlq.errors.offset", b"1"),
        ("__dlq.errors.group", queue.group.encode()),
        ("__dlq.errors.delivery.count", b"1"),
        ("__dlq.errors.message", REJECTED.encode()),
        ("__dlq.errors.topic.id", uuid_text(queue.topic.id).encode()),
        ("__dlq.errors.checksum", b"37eccb401b128741"),  # stored, so it must not change
    ]
    assert queue.progress() == (2, 0)


@pytest.mark.parametrize("end", ["release", "disconnect", "expire"])
def test_a_record_without_deliveries_left_becomes_a_dead_letter(queue, end):
    enable(queue)
    queue.produce(1)
    member = queue.member()
    assert acknowledge_all(member, RELEASE) == 0
    if end == "expire":
        queue.configure({"share.record.lock.duration.ms": 1000})
    assert member.fetch() == [(0, 0, 2)]
    if end == "release":
        assert member.acknowledge(0, 0, RELEASE) == 0
    elif end == "disconnect":
        member.wire.close()
    wait_until(lambda: queue.progress() == (1, 0), "the record is archived")
    assert summary(queue) == [(0, b"job-0", EXHAUSTED)]
    assert header(letters(queue)[0], "delivery.count") == "2"


@pytest.mark.parametrize("codec", ["gzip", "snappy", "lz4", "zstd"])
def test_both_topics_may_be_compressed(queue, codec):
    enable(queue, compression_type=codec)
    send(queue, b"a", None, compression=codec)
    assert acknowledge_all(queue.member(), REJECT) == 0
    assert summary(queue) == [(0, b"a", REJECTED), (1, None, REJECTED)]
    assert stored_batches(queue)[0].codec == stored_batches(queue, queue.topic.name)[0].codec


@pytest.mark.parametrize(
    "settings", [{}, {"max_message_bytes": "20000"}, pytest.param({"compression_type": "gzip"}, marks=pytest.mark.slow)]
)
def test_many_failed_records_get_one_dead_letter_each(queue, settings, monkeypatch):
    monkeypatch.setattr(dead_letters, "PATIENCE_MS", 600_000)
    enable(queue, **settings)
    queue.produce(700, 1, 1, 798)
    member = queue.member()
    kinds = random.Random(1).choices([ACCEPT, REJECT, REJECT], k=1500)
    assert member.fetch(2000) == [(0, 1499, 1)]
    assert member.acknowledge(0, 1499, *kinds) == 0
    rejected = [record for record in letters(queue, queue.topic.name) if kinds[record.offset] == REJECT]
    assert summary(queue) == [(record.offset, record.value, REJECTED) for record in rejected]


@pytest.mark.slow
@pytest.mark.parametrize("kinds", [(REJECT,), (RELEASE, RELEASE)])
def test_a_transaction_marker_gets_no_dead_letter(queue, kinds):
    enable(queue)
    producer = Producer({"bootstrap.servers": f"127.0.0.1:{queue.broker.port}", "transactional.id": queue.group})
    producer.init_transactions(60)
    producer.begin_transaction()
    producer.produce(queue.topic.name, b"a")
    producer.commit_transaction(60)
    wait_until(lambda: len(stored_batches(queue, queue.topic.name)) == 2, "the marker is there")
    send(queue, b"b")
    member = queue.member()
    for kind in kinds:
        assert acknowledge_all(member, kind) == 0
    assert [letter[:2] for letter in summary(queue)] == [(0, b"a"), (2, b"b")]
    assert queue.progress() == (3, 0)


def test_a_record_that_cannot_be_copied_gets_a_dead_letter_that_says_why(queue):
    enable(queue, max_message_bytes="2000")
    send(queue, b"deleted", bytes(2000))
    send(queue, bytes(9 << 20), compression="zstd")
    assert (
        produce(queue.wire, queue.topic, pack_batch(b"\x7f" * 20, count=1, timestamp=1, compression="gzip")).error_code
        == 0
    )
    send(queue, b"fine")
    member = queue.member()
    assert member.fetch() == [(0, 4, 1)]
    trim = delete_records.DeleteRecordsTopic(queue.topic.name, [delete_records.DeleteRecordsPartition(0, 1)])
    call(queue.wire, delete_records.DeleteRecordsRequest([trim], 30_000))
    assert member.acknowledge(0, 4, REJECT) == 0
    reasons = (dead_letters.DELETED, dead_letters.TOO_LARGE, dead_letters.BATCH_TOO_LARGE, dead_letters.MALFORMED)
    without_copy = [(offset, None, f"{REJECTED} {reason}") for offset, reason in enumerate(reasons)]
    assert summary(queue) == [*without_copy, (4, b"fine", REJECTED)]


@pytest.mark.slow
@pytest.mark.parametrize("restarts", [False, True])
def test_records_wait_for_a_deleted_dead_letter_topic(tmp_path, restarts):
    def create_again(queue):
        assert queue.progress() == (0, 1)
        enable(queue)
        assert queue.member().fetch(wait_ms=10) == []
        wait_until(lambda: queue.progress() == (2, 0), "the record is archived")
        assert summary(queue) == [(0, b"job-0", EXHAUSTED)]

    with share_broker(tmp_path) as broker, Queue(broker) as queue:
        enable(queue)
        delete_topic(queue)
        queue.configure({"share.record.lock.duration.ms": 60_000})  # other settings can still change
        queue.produce(1)
        member = queue.member()
        assert acknowledge_all(member, RELEASE) == 0
        assert acknowledge_all(member, RELEASE) == ErrorCode.UNKNOWN_SERVER_ERROR
        assert f"moldau topic create {name_of(queue)}" in member.result.error_message
        queue.produce(1)
        assert acknowledge_all(member, ACCEPT) == 0
        if not restarts:
            create_again(queue)
    if restarts:
        with share_broker(tmp_path) as broker, Queue(broker, queue) as again:
            create_again(again)


@pytest.mark.slow
def test_the_first_dead_letter_creates_the_topic_if_the_cluster_allows_it(tmp_path):
    with share_broker(tmp_path) as broker, Queue(broker) as queue:
        configure_cluster(queue, {AUTO_CREATE: "true", NAME_PREFIX: ""})
        queue.configure({TOPIC: "failed"})
        queue.produce(1)
        assert acknowledge_all(queue.member(), REJECT) == 0
        assert len(letters(queue, "failed")) == 1


@pytest.mark.slow
def test_a_rejection_reports_why_the_topic_cannot_be_created(tmp_path, monkeypatch):
    monkeypatch.setattr(dead_letters, "PATIENCE_MS", 1)
    with share_broker(tmp_path, {AUTO_CREATE: "true"}) as broker, Queue(broker) as queue:
        new_topic(queue.wire, name="dlq_jobs")
        queue.configure({TOPIC: "dlq.jobs"})
        queue.produce(1)
        member = queue.member()
        assert acknowledge_all(member, REJECT) == ErrorCode.UNKNOWN_SERVER_ERROR
        assert "collides" in member.result.error_message
        queue.configure({TOPIC: ""})
        wait_until(lambda: queue.progress() == (1, 0), "the record is given up")


@pytest.mark.parametrize(
    ("name", "topic_configs", "reason"),
    [
        ("dlq.a b", None, "Topic name is invalid"),
        ("__consumer_offsets", None, "reserved for internal topics"),
        ("failed", {ENABLE: "true"}, "must start with 'dlq.'"),
        ("dlq.missing", None, "does not exist"),
        ("dlq.ordinary", {}, "does not allow dead letters"),
        ("dlq.compacted", {ENABLE: "true", "cleanup.policy": "compact"}, "is compacted"),
        ("dlq.events", {ENABLE: "true", "moldau.append.condition": "key-version"}, "holds event streams"),
    ],
)
def test_an_unsuitable_topic_is_rejected_when_it_is_set(queue, name, topic_configs, reason):
    if topic_configs is not None:
        new_topic(queue.wire, name=name, **topic_configs)
    with pytest.raises(AssertionError, match=reason):
        queue.configure({TOPIC: name})


def test_a_groups_description_has_the_brokers_defaults(queue):
    keys = [TOPIC, "share.assignment.interval.ms"]
    resource = describe_configs.DescribeConfigsResource(ResourceType.GROUP, queue.group, keys)
    (result,) = call(queue.wire, describe_configs.DescribeConfigsRequest([resource], True)).results
    assert [(entry.value, entry.synonyms[0].name) for entry in result.configs] == [
        ("", TOPIC),
        ("0", "group.share.assignment.interval.ms"),
    ]


def test_a_late_acceptance_of_a_dead_letter_is_not_confirmed(queue):
    enable(queue)
    send(queue, b"job")
    slow = queue.member()
    other = queue.member()
    assert acknowledge_all(slow, RELEASE) == 0
    assert acknowledge_all(other, REJECT) == 0
    assert slow.acknowledge(0, 0, ACCEPT) == ErrorCode.INVALID_RECORD_STATE

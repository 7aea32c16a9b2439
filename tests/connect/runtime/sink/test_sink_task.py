"""A sink gets each record, and its offsets are committed behind it."""

from __future__ import annotations

import time
from collections.abc import Sequence
from unittest.mock import Mock

import pytest
from confluent_kafka import KafkaError, KafkaException
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from moldau.connect import SinkRecord, TopicPartition
from moldau.connect.runtime import task_control
from moldau.connect.runtime.sink.sink_task import SinkTask, commit
from moldau.connect.runtime.tasks import TaskState
from moldau.serialization.errors import RegistryUnavailable
from moldau.worker.tracing import Tracer
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.connectors import JsonLines, written
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic


@pytest.mark.slow
def test_records_reach_the_sink_once_across_a_worker_restart(rig: ConnectRig) -> None:
    rig.grow(500)
    with rig.worker() as worker:
        worker.create(rig.source())
        worker.create(rig.sink())
        wait_until(lambda: len(written(rig.output)) >= 500)
    rig.grow(10)
    with rig.worker() as worker:
        worker.create(rig.source())
        worker.create(rig.sink())
        wait_until(lambda: len(written(rig.output)) >= 510)
    assert written(rig.output) == [str(line) for line in range(510)]


def test_a_record_that_the_sink_refuses_stops_it(rig: ConnectRig) -> None:
    rig.grow(3)
    with rig.worker() as worker:
        worker.create(rig.source("Tombstones"))
        (task,) = worker.create(rig.sink()).tasks
        wait_until(lambda: task.state is TaskState.FAILED)
        assert task.trace.startswith("lines-0, offset 1: the target rejects it: it has no value")
        assert written(rig.output) == []


def test_a_sink_that_answers_late_gets_each_record_once(rig: ConnectRig) -> None:
    rig.grow(50)
    with rig.worker() as worker:
        worker.create(rig.source("Tombstones"))
        (task,) = worker.create(
            rig.sink("SlowToAnswer", **{"errors.tolerance": "all", "consumer.override.max.poll.records": "7"})
        ).tasks
        wait_until(lambda: len(written(rig.output)) == 25)
        assert task.state is TaskState.RUNNING
    assert written(rig.output) == [str(line) for line in range(0, 50, 2)]


def test_a_record_that_cannot_be_read_keeps_none_before_it_from_the_target(rig: ConnectRig) -> None:
    producer = rig.connection.producer({})
    for value in (b"1", b"2", b"no json", b"3"):
        producer.produce("lines", value, partition=0)
    producer.flush()
    with rig.worker(value_converter_schemas_enable="false") as worker:
        (task,) = worker.create(rig.sink("SlowToAnswer", **{"consumer.override.max.poll.records": "1"})).tasks
        wait_until(lambda: task.state is TaskState.FAILED)
        assert task.trace.startswith("lines-0, offset 2: ")
    assert set(written(rig.output)) == {1, 2}  # a new start may write some again


def test_records_with_the_same_fields_come_as_rows(rig: ConnectRig) -> None:
    producer = rig.connection.producer({})
    for value in (b'{"a": 1, "b": 2}', b'{"b": 4, "a": 3}', b'{"a": 6, "b": null}'):
        producer.produce("lines", value, partition=0)
    producer.flush()
    with rig.worker(value_converter_schemas_enable="false") as worker:
        worker.create(rig.sink("RowLines"))
        wait_until(lambda: len(written(rig.output)) == 3)
    assert written(rig.output) == [{"row": {"a": 1, "b": 2}}, {"row": {"a": 3, "b": 4}}, {"row": {"a": 6, "b": None}}]


def test_a_refused_row_is_named_by_its_offset(rig: ConnectRig) -> None:
    producer = rig.connection.producer({})
    for value in (b'{"a": 1}', b'{"a": "x"}'):
        producer.produce("lines", value, partition=0)
    producer.flush()
    with rig.worker(value_converter_schemas_enable="false") as worker:
        (task,) = worker.create(rig.sink("RowLines")).tasks
        wait_until(lambda: task.state is TaskState.FAILED)
        assert task.trace.startswith("lines-0, offset 1: the target rejects it: x is a text")


def test_a_trace_leads_from_the_source_to_the_sink(rig: ConnectRig, monkeypatch: pytest.MonkeyPatch) -> None:
    exporter = InMemorySpanExporter()
    provider = TracerProvider()
    provider.add_span_processor(SimpleSpanProcessor(exporter))
    monkeypatch.setattr(task_control, "tracer_from_environment", lambda service: Tracer(provider))
    rig.grow(2)
    with rig.worker() as running:
        running.create(rig.source())
        running.create(rig.sink())
        wait_until(lambda: len(written(rig.output)) == 2)
    sent, processed = sorted(exporter.get_finished_spans(), key=lambda span: span.name, reverse=True)
    assert (sent.name, processed.name) == ("send lines", "process out")
    assert processed.parent is not None
    assert processed.parent.span_id == sent.get_span_context().span_id


@pytest.mark.parametrize(("code", "tries"), [(KafkaError.NOT_COORDINATOR, 3), (KafkaError.ILLEGAL_GENERATION, 1)])
def test_a_commit_waits_for_a_coordinator_that_moves(code: int, tries: int) -> None:
    class Group:
        commits = 0

        def commit(self, offsets: object, asynchronous: bool) -> None:
            self.commits += 1
            if self.commits < 3:
                raise KafkaException(KafkaError(code))

    group = Group()
    waits = []
    try:
        commit(group, [], waits.append)
    except KafkaException:
        assert tries == 1
    assert group.commits == tries
    assert len(waits) == tries - 1


@pytest.mark.slow
def test_a_pattern_finds_a_topic_that_is_created_later(rig: ConnectRig) -> None:
    config = rig.sink(**{"topics.regex": r"lines(?!-not)\p{Graph}*", "consumer.override.metadata.max.age.ms": "200"})
    del config["topics"]
    rig.grow(1)
    with rig.worker() as worker:
        worker.create(rig.source())
        worker.create(config)
        wait_until(lambda: len(written(rig.output)) == 1)
        worker.create(rig.source(name="later", topic="lines-later"))
        wait_until(lambda: len(written(rig.output)) == 2)
    assert len(written(rig.output)) == 2  # subscribing again repeats nothing


@pytest.mark.slow
def test_a_pattern_omits_what_it_excludes_and_internal_topics_and_dead_letters(rig: ConnectRig) -> None:
    dead_letters = {"errors.tolerance": "all", "errors.deadletterqueue.topic.name": "dead"}
    config = rig.sink(**{"topics": "", "topics.regex": "(?!audit|.*connect).*", **dead_letters})
    producer = rig.connection.producer({})
    for topic in ("lines", "audit", "dead"):
        producer.produce(topic, b"1")
    producer.flush()
    assert set(rig.once(config).topics) == {"lines"}
    assert not rig.once(config).topics  # by now, __consumer_offsets has records


class SlowUntilRevoked(JsonLines):
    """Too slow to reach the end of its topic before it loses its partitions."""

    _delay_s = 0.1

    def put(self, records: Sequence[SinkRecord]) -> None:
        super().put(records)
        time.sleep(self._delay_s)

    def close(self, partitions: Sequence[TopicPartition]) -> None:
        self._delay_s = 0.0


@pytest.mark.slow
def test_once_does_not_end_during_a_rebalance(rig: ConnectRig) -> None:
    producer = rig.connection.producer({})
    for number in range(1000):
        producer.produce("lines", b"%d" % number)
    producer.flush()
    config = rig.sink(**{"consumer.override.max.poll.records": "1", "consumer.override.heartbeat.interval.ms": "50"})
    with rig.worker(once=True, offset_flush_interval_ms="600000") as worker:
        (task,) = worker.create(config | {"connector.class": f"{__name__}:SlowUntilRevoked"}).tasks
        wait_until(lambda: bool(written(rig.output)))
        other = rig.connection.consumer({"group.id": "connect-out", "enable.auto.commit": False})
        joined: list[object] = []
        # With the same topic it could get the partition, and the task would rightly have nothing left to do.
        make_topic(rig.connection.bootstrap, "other", 1)
        other.subscribe(["other"], on_assign=lambda _, partitions: joined.append(partitions))
        wait_until(lambda: other.poll(0) is not None or bool(joined))
        other.close()
        wait_until(lambda: not task.alive)
    assert set(written(rig.output)) == set(range(1000))


def test_records_fetched_during_a_registry_outage_follow_the_held_ones() -> None:
    sink = SinkTask.__new__(SinkTask)  # its constructor connects to a broker
    sink._task, sink._outage, sink._topic_ids, sink._held = Mock(state=TaskState.RUNNING), Mock(), Mock(), []
    sink._task.held.suspects = set()
    sink._alone = None
    sink._put = Mock(side_effect=[RegistryUnavailable("down"), None])
    for messages, retry_in_s in (([0, 1], 0), ([2], 1), ([3], 0)):
        sink._outage.retries.left_s = retry_in_s
        sink._put_or_hold(messages)
    assert sink._put.call_args.args[0] == [0, 1, 2, 3]

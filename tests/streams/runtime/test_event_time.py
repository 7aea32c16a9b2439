"""A running program waits only for partitions that are behind, and reports the records that it has missed."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import timedelta

import msgspec
import pytest
from confluent_kafka import Consumer, TopicPartition

from moldau.client.config import Connection
from moldau.client.pipeline.model import RecordPosition
from moldau.client.pipeline.reports import combined_steps
from moldau.streams import App, count, tumbling
from moldau.streams.runtime.acls import required_acls
from moldau.streams.runtime.status import ProgramStatus
from moldau.streams.runtime.worker import StreamWorker
from moldau.worker.shutdown import ShutdownFlag
from tests.streams.brokers import small_broker
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

MINUTE = 60_000
START = 1_700_000_040_000


class View(msgspec.Struct):
    page: str
    at: int


def program(defaults="0.7", **options):
    app = App("app", defaults=defaults)
    views = app.stream("views", value=View, timestamp="at", idle=timedelta(hours=1))
    views.group_by("page").window(tumbling(timedelta(minutes=1)), **options).aggregate("counts", n=count()).to("out")
    return app


@pytest.fixture
def connection(tmp_path):
    with small_broker(tmp_path) as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "", overrides={"state.dir": str(tmp_path / "state")})
        make_topic(connection.bootstrap, "views", 3)
        make_topic(connection.bootstrap, "out", 1)
        yield connection


@contextmanager
def running(app, connection):
    stopping = ShutdownFlag()
    worker = StreamWorker(app.plan(), connection, stopping)
    with ThreadPoolExecutor(1) as thread:
        run = thread.submit(worker.run)
        try:
            yield ProgramStatus(worker, None)
        finally:
            stopping.request()
    run.result()


def producer_of(connection, **settings):
    return Connection.build(connection.bootstrap, "").producer(settings)


def send(producer, partition, at):
    producer.produce("views", msgspec.json.encode(View("/", at)), partition=partition)
    assert producer.flush(30) == 0


def first_record(connection, topic):
    consumer = Consumer({"bootstrap.servers": connection.bootstrap, "group.id": "test"})
    consumer.assign([TopicPartition(topic, 0, 0)])
    try:
        return consumer.poll(30)
    finally:
        consumer.close()


@pytest.mark.slow
def test_an_open_transaction_holds_a_window_but_a_quiet_partition_does_not(connection):
    plain = producer_of(connection)
    slow = producer_of(connection, **{"transactional.id": "slow"})
    slow.init_transactions()
    slow.begin_transaction()
    send(slow, 1, START)
    send(plain, 2, START)
    send(plain, 0, START)
    with running(program(), connection) as status:
        # Each of these records needs a commit of its own, and any of the commits could close the window.
        for number in range(1, 6):
            send(plain, 0, START + 2 * MINUTE + number)
            wait_until(lambda: status.report().records_in.get("views") == 2 + number)  # noqa: B023
        slow.commit_transaction()
        assert json.loads(first_record(connection, "out").value())["n"] == 3


@pytest.mark.slow
def test_the_status_names_the_step_that_missed_a_record_and_the_late_topic_keeps_it(connection):
    producer = producer_of(connection)
    send(producer, 0, START)
    send(producer, 0, START + 2 * MINUTE)
    with running(program(revise_bytes=0), connection) as status:
        first_record(connection, "out")
        send(producer, 0, START + 1)
        assert dict(first_record(connection, "app-late-records").headers())["__streams.errors.offset"] == b"2"
        report = status.report()
    (step,) = (step for step in report.steps if step.missed)
    (missed,) = step.missed
    assert (step.table, missed.reason, missed.count) == ("counts", "expired", 1)
    assert missed.example == RecordPosition("views", 0, 2)
    assert "revise_bytes" in missed.advice
    assert "size limit" in step.notes[0]
    assert [each.count for step in combined_steps([report, report]) for each in step.missed] == [2]
    assert [each.example for step in report.limited_to({"out"}).steps for each in step.missed] == [None]


@pytest.mark.parametrize(("defaults", "is_needed"), [("0.6", False), ("0.7", True)])
def test_only_the_new_defaults_need_rights_on_the_late_topic(defaults, is_needed):
    assert ("app-late-records" in [acl.name for acl in required_acls(program(defaults).plan(), "app-1")]) == is_needed

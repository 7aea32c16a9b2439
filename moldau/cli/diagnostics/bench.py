"""`moldau bench`: measure a cluster's throughput and latency with librdkafka."""

from __future__ import annotations

import os
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import click
from confluent_kafka import OFFSET_BEGINNING, KafkaError, KafkaException, TopicPartition

from moldau.cli.admin.topics import PARTITIONS
from moldau.cli.common.ack_monitor import AckMonitor
from moldau.cli.common.consumer_errors import affects_groupless_consumer
from moldau.cli.common.errors import CliError, Exit
from moldau.cli.common.invocation import with_invocation
from moldau.cli.common.option_kinds import choice_option
from moldau.cli.common.options import NumberRange, connection_options, output_option
from moldau.cli.common.output import emit_object, message
from moldau.cli.common.signals import ShutdownGuard, no_exit_message
from moldau.cli.diagnostics.bench_stats import BenchResult, records_due
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.diagnostics.connectivity import FailureWatch

_BATCH = 1000
_PAYLOAD = 1 << 20

_COUNT = click.option(
    "-n", "--count", type=click.IntRange(min=1), default=1_000_000, show_default=True, help="The number of records."
)
_SIZE = click.option(
    "-s", "--size", type=click.IntRange(1, 1 << 30), default=100, show_default=True, help="Value size in bytes."
)
_ACKS = choice_option("--acks", choices=["0", "1", "all"], default="all", help="The acknowledgements to wait for.")


@click.group()
def bench() -> None:
    """Measure the throughput and latency of a cluster."""


@bench.command()
@click.argument("topic", required=False)
@_COUNT
@_SIZE
@click.option("-r", "--rate", type=NumberRange(0.001, 1e9), help="Records per second.  [default: unlimited]")
@click.option(
    "-p", "--partitions", type=PARTITIONS, default=4, show_default=True, help="Partitions of the temporary topic."
)
@_ACKS
@connection_options
@output_option
def produce(connection: Connection, output: str, topic: str | None, **options: Any) -> None:
    """Measure producing to TOPIC, or to a temporary topic.

    Latency is the time until a record is acknowledged.

    \b
    Example:
      moldau bench produce -n 100000 -s 100
    """
    with ShutdownGuard() as ending, _topic(connection, topic, options["partitions"], ending) as name:
        measured = _produce(connection, name, options, ending.check)
    _show(output, measured)


@bench.command()
@click.argument("topic")
@_COUNT
@connection_options
@output_option
def consume(connection: Connection, output: str, topic: str, count: int) -> None:
    """Measure consuming up to --count records from the start of TOPIC.

    \b
    Example:
      moldau bench consume orders
    """
    with ShutdownGuard() as ending:
        measured = _consume(connection, topic, count, ending.check)
    _show(output, measured)


@bench.command()
@click.option(
    "-n", "--count", type=click.IntRange(min=1), default=2000, show_default=True, help="The number of records."
)
@_SIZE
@click.option(
    "-r", "--rate", type=NumberRange(0.001, 1e9), default=200.0, show_default=True, help="Records per second."
)
@_ACKS
@connection_options
@output_option
def latency(connection: Connection, output: str, **options: Any) -> None:
    """Measure end-to-end latency from producer to consumer.

    Sends single records at a steady rate to a temporary topic.

    \b
    Example:
      moldau bench latency -r 500 -n 1000
    """
    with ShutdownGuard() as ending, _topic(connection, topic=None, partitions=1, ending=ending) as name:
        measured = _end_to_end(connection, name, options, ending.check)
    _show(output, measured)


def _consume(connection: Connection, topic: str, count: int, check: Callable[[], None]) -> BenchResult:
    """Read up to `count` records from the start of a topic, and return the measured throughput."""
    consumer = connection.consumer(
        {
            "group.id": f"moldau-bench-{uuid.uuid4().hex[:8]}",
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
            # Detect the end by EOF events. Counting records is not enough, because some offsets have no record.
            "enable.partition.eof": True,
            "queued.min.messages": 1_000_000,
            "fetch.queue.backoff.ms": 10,
        }
    )

    (description,) = Admin(connection).topics([topic])
    ends = Admin(connection).required_offsets(description.keys, latest=True)
    starts = Admin(connection).required_offsets(ends, latest=False)
    count = min(count, sum(ends[key] - starts[key] for key in ends))
    measured = BenchResult()
    unfinished = {part.id for part in description.partitions}
    try:
        consumer.assign([TopicPartition(topic, part.id, OFFSET_BEGINNING) for part in description.partitions])
        started = last_received = time.perf_counter()
        while unfinished and measured.records < count:
            check()
            if time.perf_counter() - last_received > connection.timeout_s:
                raise KafkaException(KafkaError(KafkaError._TIMED_OUT))
            for record in consumer.consume(min(10_000, count - measured.records), 0.2):
                error = record.error()
                if error is not None:
                    if error.code() == KafkaError._PARTITION_EOF:
                        unfinished.discard(record.partition())
                    elif affects_groupless_consumer(error):
                        measured.failed += 1
                    continue
                measured.records += 1
                measured.bytes += len(record.value() or b"") + len(record.key() or b"")
                last_received = time.perf_counter()
        measured.seconds = last_received - started
    finally:
        consumer.close()
    return measured


def _produce(connection: Connection, topic: str, options: dict[str, Any], check: Callable[[], None]) -> BenchResult:
    """Produce records as the options specify, and return the throughput and the acknowledgement latencies."""
    measured = BenchResult()
    count = options["count"]
    size = options["size"]
    rate = options["rate"]
    trouble = FailureWatch(connection)
    acknowledgements = AckMonitor(trouble, connection.timeout_s)
    callbacks = {"error_cb": trouble, "throttle_cb": acknowledgements.throttled}
    producer = connection.producer({"acks": options["acks"], "queue.buffering.max.messages": 500_000, **callbacks})
    payload = os.urandom(max(_PAYLOAD, size))
    clock = time.perf_counter

    def delivered(error: Any, record: Any) -> None:
        if error is not None:
            return
        measured.records += 1
        measured.bytes += size
        measured.latencies.add(record.latency() * 1e6)

    started = clock()
    sent = 0

    def check_waiting() -> None:
        check()
        acknowledgements.check(sent, len(producer), waiting=True)

    try:
        while sent < count:
            check()
            for _ in range(records_due(started, clock(), rate, sent, min(_BATCH, count - sent))):
                begin = sent * 61 % (len(payload) - size + 1)
                while True:
                    try:
                        producer.produce(topic, payload[begin : begin + size], on_delivery=delivered)
                        break
                    except BufferError:
                        producer.poll(0.1)
                        check_waiting()
                sent += 1
            producer.poll(0 if rate is None else 0.001)
        while producer.flush(0.1):
            check_waiting()
    except BaseException:
        producer.purge()  # otherwise the producer would keep writing to a topic that is being deleted
        raise
    measured.seconds = clock() - started
    measured.failed = sent - measured.records
    return measured


def _end_to_end(connection: Connection, topic: str, options: dict[str, Any], check: Callable[[], None]) -> BenchResult:
    """Measure the latency from producer to consumer. Each record carries its send time as its key."""
    measured = BenchResult()
    clock = time.perf_counter
    producer = connection.producer({"acks": options["acks"], "linger.ms": 0})
    consumer = connection.consumer({"group.id": "moldau-bench", "enable.auto.commit": False})
    consumer.assign([TopicPartition(topic, 0, 0)])
    filler = b"x" * options["size"]
    started = clock()
    sent = 0
    last_received = started
    try:
        while measured.records < options["count"] and clock() - last_received < connection.timeout_s:
            check()
            for _ in range(records_due(started, clock(), options["rate"], sent, options["count"] - sent)):
                producer.produce(topic, filler, key=b"%.9f" % clock())
                sent += 1
            producer.poll(0)
            record = consumer.poll(0.0005)
            if record is not None and record.error() is None:
                last_received = clock()
                measured.records += 1
                measured.bytes += len(record.value() or b"")
                measured.latencies.add((last_received - float(record.key() or 0)) * 1e6)
        measured.seconds = last_received - started
        measured.failed = sent - measured.records
    finally:
        consumer.close()
        producer.flush(connection.timeout_s)
    return measured


@contextmanager
def _topic(connection: Connection, topic: str | None, partitions: int, ending: ShutdownGuard) -> Iterator[str]:
    """Yield the name of the given topic, or create a temporary topic and delete it afterwards."""
    if topic is not None:
        yield topic
        return
    cluster = Admin(connection)
    name = f"moldau-bench-{uuid.uuid4().hex[:8]}"
    ending.exit_message = lambda: with_invocation(
        f"Topic {name} may be left over: `moldau topic delete {name}` deletes it."
    )
    cluster.create_topic(name, partitions, -1, {})
    try:
        yield name
    finally:
        cluster.delete_topic(name)
        ending.exit_message = no_exit_message


def _show(output: str, measured: BenchResult) -> None:
    """Print a benchmark's result. Raise CliError if any record failed."""
    row = measured.row()
    emit_object(output, row, lambda: [f"{name.replace('_', ' ')}: {value:,}" for name, value in row.items()])
    if measured.failed:
        message(f"{measured.failed} records failed")
        raise CliError("some records were not delivered", code=Exit.CHECK_FAILED)

"""Runs the transforms of a connector on its first records, and writes nothing.

A source starts without stored offsets, and its `committed` method is never called. A sink connector is not started at
all: its topics are read without joining a consumer group.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator
from contextlib import closing
from copy import deepcopy
from dataclasses import replace
from itertools import islice
from typing import NamedTuple

from confluent_kafka import OFFSET_BEGINNING, KafkaError, Message, TopicPartition

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.diagnostics.read_errors import consumer_error
from moldau.connect.connector import SourceConnector, stop_unstarted
from moldau.connect.records import Positions
from moldau.connect.runtime.config import MAX_POLL_RECORDS, ConnectorConfig, SinkSettings, SourceSettings
from moldau.connect.runtime.sink import sink_conversion
from moldau.connect.runtime.sink.dead_letter_queue import Failure
from moldau.connect.runtime.sink.sink_task import group_of
from moldau.connect.runtime.source import source_conversion
from moldau.connect.transforms.base import Record
from moldau.connect.transforms.chain import Chain

logger = logging.getLogger("moldau.connect")

_POLL_S = 0.25


class StepResult(NamedTuple):
    """The records after a step: none if it dropped or rejected them."""

    name: str
    type: str
    records: list[Record]
    error: str | None = None


class Trace(NamedTuple):
    """A record and the result of each transform.

    If a sink's converters could not read the record, `error` says why, and `record` holds the raw bytes.
    """

    record: Record
    steps: list[StepResult]
    error: str | None = None


def preview(config: ConnectorConfig, connection: Connection, count: int, timeout_s: float) -> Iterator[Trace]:
    """Yield a connector's sample records, each with the results of the transforms.

    `count` is the maximum number of records, and `timeout_s` limits the wait for them.

    Errors of the source or the consumer propagate.
    """
    chain = config.make_chain()
    if config.is_source:
        inputs = _of_source(config, timeout_s, unsplit=bool(chain))
    else:
        inputs = _of_sink(config, connection, timeout_s)
    with closing(inputs):  # type: ignore[type-var]
        for record, error in islice(inputs, count):
            yield Trace(record, [] if error else _traced(chain, record), error)
    chain.warn_of_missing_fields(is_last_call=True)


def _traced(chain: Chain, record: Record) -> list[StepResult]:
    """Apply the transforms to a record one by one, and return the result of each step."""
    results = []
    records = [record]
    for step in chain.steps:
        after = chain.apply_step(step, record, [_copied(current) for current in records])
        error = next((rejection.why for rejection in after.rejected.values()), None)
        records = [] if error else after.records
        results.append(StepResult(step.name, step.type, records, error))
        if not records:
            break
    return results


def _copied(record: Record) -> Record:
    """Copy a record. The copy protects earlier results from a transform that wrongly changes its input."""
    value, key = (deepcopy(data) if isinstance(data, dict | list) else data for data in (record.value, record.key))
    return record.replace(value=value, key=key)


def _of_source(config: ConnectorConfig, timeout_s: float, *, unsplit: bool) -> Iterator[tuple[Record, str | None]]:
    """Run a source without stored offsets, and yield its records until it ends or the timeout passes."""
    divider = _source(config)
    try:
        shares = divider.divide(1)
    finally:
        stop_unstarted(divider)
    for share in shares:
        source = _source(config)
        if share:
            source.share = share
        try:
            source.start(Positions())
            deadline = time.monotonic() + timeout_s
            while time.monotonic() < deadline and (batch := source.poll(min(timeout_s, 1.0))) is not None:
                records = source_conversion.before_split(batch.records) if unsplit else batch.records
                yield from ((source_conversion.to_record(record), None) for record in records)
        finally:
            source.stop()


def _source(config: ConnectorConfig) -> SourceConnector:
    """Create an instance of the source that is set up for a preview."""
    source = config.make_source()
    source.previewing = source.once = True
    if isinstance(config.common, SourceSettings) and config.common.node is not None:
        source.node = config.common.node
    source.later_removed = config.make_chain().removed_by_name
    source.fixed_schemas = config.key_converter.fixed_schemas or config.value_converter.fixed_schemas
    return source


def _of_sink(config: ConnectorConfig, connection: Connection, timeout_s: float) -> Iterator[tuple[Record, str | None]]:
    """Yield each decoded record of a sink's topics with None, or the raw record with its conversion error."""
    config.key_converter.exact_numbers = config.value_converter.exact_numbers = getattr(
        config.kind, "exact_numbers", False
    )
    conversion = sink_conversion.SinkConversion(config, Chain(()), takes_rows=False, tolerates=True)
    with config.open_converters(connection.settings):
        for message in _messages(config, connection, timeout_s):
            decoded = conversion.decoded_alone(message)
            if isinstance(decoded, Failure):
                raw = Record(message.topic() or "", message.value(), message.key())
                yield raw.replace(partition=message.partition(), offset=message.offset()), decoded.why
            else:
                yield sink_conversion.to_record(decoded), None


def _messages(config: ConnectorConfig, connection: Connection, timeout_s: float) -> Iterator[Message]:
    """Yield the messages of a sink's topics from the beginning, without joining its group or committing."""
    assert isinstance(config.common, SinkSettings)
    pattern = config.common.pattern
    is_read = config.common.topic_filter()
    topics = Admin(connection).topics(config.common.topics) if pattern is None else Admin(connection).topics()
    unread = {
        (topic.name, partition) for topic in topics if is_read(topic.name) for partition in range(len(topic.partitions))
    }
    overrides = {name: value for name, value in config.client.items() if name != MAX_POLL_RECORDS}
    fixed = {
        "group.id": group_of(config.name),  # librdkafka requires a group id, but the preview neither joins nor commits
        "enable.auto.commit": "false",
        "enable.partition.eof": "true",
        "allow.auto.create.topics": "false",
    }
    reader = replace(connection, settings={**connection.settings, **overrides, **fixed})
    with closing(reader.consumer({**fixed, "isolation.level": "read_committed", "fetch.wait.max.ms": 100})) as consumer:
        consumer.assign([TopicPartition(*place, OFFSET_BEGINNING) for place in sorted(unread)])
        deadline = time.monotonic() + timeout_s
        while unread and time.monotonic() < deadline:
            if (message := consumer.poll(_POLL_S)) is None:
                continue
            if (error := message.error()) is None:
                yield message
            elif error.code() == KafkaError._PARTITION_EOF:
                unread.discard((message.topic(), message.partition()))
            else:
                raise consumer_error(message)
    if unread:
        logger.warning("%s: %s-%d was not read to its end in %g s: raise --wait", config.name, *min(unread), timeout_s)

"""The fast path of source tasks: the bulk producer, with librdkafka as the fallback.

    bulk producer -> any error -> librdkafka, record by record, for a while -> bulk producer ...

The bulk producer is more than twice as fast, but cannot recover from any error, such as a leader change or a rejected
record. After a switch, the source restarts from its stored offsets, so no records are lost or duplicated.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from operator import attrgetter

import confluent_kafka

from moldau.client.config import Connection
from moldau.client.producer.bulk_producer import BulkProducer, supports_settings
from moldau.connect.connector import SourceConnector
from moldau.connect.records import SameKeyRecords, SourceRecord
from moldau.connect.runtime.config import ConnectorConfig
from moldau.connect.runtime.source.cuts import CutTracker
from moldau.connect.runtime.source.source_task import TRANSACTION_TIMEOUT_MS, SourceTask
from moldau.connect.runtime.source.topic_size_limit import TopicSizeLimit
from moldau.connect.runtime.tasks import WorkerTask
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.errors import ErrorCode, KafkaError, MoldauError
from moldau.worker.tracing import Tracer

logger = logging.getLogger("moldau.connect")

# After an error of the bulk producer, the task falls back to librdkafka for a while. These are the shortest and longest
# durations. The duration doubles if the bulk producer soon fails again.
_FIRST_S = 1.0
_LONGEST_S = 600.0
_FENCED = frozenset({ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.PRODUCER_FENCED})


class BulkInterrupted(Exception):
    """The bulk path cannot continue."""


def run_source(
    config: ConnectorConfig, worker: WorkerSettings, connection: Connection, task: WorkerTask, tracer: Tracer | None
) -> None:
    """Run a source until a stop is requested or it reaches its end."""
    limit = TopicSizeLimit(config, connection)
    while True:
        try:
            if limit.batch_bytes is None and can_use_bulk_producer(config, worker, connection, tracer):
                _run_in_bulk(config, worker, connection, task)
            else:
                SourceTask(config, worker, connection, task, tracer, batch_bytes=limit.batch_bytes).run()
            return
        except confluent_kafka.KafkaException as error:
            if error.args[0].code() != ErrorCode.MESSAGE_TOO_LARGE or not limit.lower():
                raise


def _run_in_bulk(config: ConnectorConfig, worker: WorkerSettings, connection: Connection, task: WorkerTask) -> None:
    """Run a source with the bulk producer, falling back to librdkafka for a while after each error."""
    pause_s = _FIRST_S
    ended = False
    while not ended:
        bulk = BulkSourceTask(config, worker, connection, task)
        stored = task.records
        try:
            ended = bulk.run()
        except BulkInterrupted as error:
            if not task.has_work:
                logger.info(
                    "%s is stopping; uncommitted records are read again at the next start: %s", config.name, error
                )
                return
            went_well = task.records > stored and time.monotonic() - bulk.began_s > pause_s
            pause_s = _FIRST_S if went_well else min(2 * pause_s, _LONGEST_S)
            logger.info("%s produces its records one by one for %.0f s: %s", config.name, pause_s, error)
            ended = SourceTask(config, worker, connection, task, None, pause_s).run()


def can_use_bulk_producer(
    config: ConnectorConfig, worker: WorkerSettings, connection: Connection, tracer: Tracer | None
) -> bool:
    """Return whether a source can use the bulk producer, which needs transactions and lacks some features."""
    return (
        worker.exactly_once == "enabled"
        and tracer is None
        and issubclass(config.kind, SourceConnector)
        and (config.kind.prefers_bulk or config.kind.gives_same_keys)
        and supports_settings({**connection.settings, **config.client})
    )


class BulkSourceTask(SourceTask):
    """One run of a source with the bulk producer.

    Errors of that producer are raised as BulkInterrupted, except for fencing, which raises TaskFenced.
    """

    _bulk: BulkProducer

    def _connect(self, connection: Connection) -> None:
        self._bulk = BulkProducer(connection, self._transactional_id, TRANSACTION_TIMEOUT_MS)
        with self._producing():
            self._bulk.open()

    def _close(self) -> None:
        if hasattr(self, "_bulk"):
            with suppress(MoldauError, OSError):
                self._bulk.close()

    def _begin(self) -> None:
        """Do nothing, because the bulk producer begins the transaction with the first record."""

    def _produce(self, records: Sequence[SourceRecord]) -> None:
        if not records:
            return
        if isinstance(records, SameKeyRecords) and records.key is not None:
            values = records.values
            if all(values) or None not in values:  # try `all` first, because it is several times faster
                with self._producing():
                    self._bulk.append(records.topic, records.key, values, records.headers)
                self._count(records.topic, len(values))
                return
        for topic, batch in _by_topic(records).items():
            with self._producing():
                self._bulk.append_records(topic, batch)
            self._count(topic, len(batch))

    def _skip(self, what: str, value: object) -> None:
        """Raise BulkInterrupted for a bad record, so that the librdkafka fallback handles it."""
        del value
        raise BulkInterrupted(what)

    def _send(self, topic: str, key: bytes | None, value: bytes | None, **_more: object) -> None:
        assert key is not None
        with self._producing():
            if value is None:
                self._bulk.delete(topic, key)
            else:
                self._bulk.append(topic, key, [value])

    def _send_cut(self, cuts: CutTracker) -> None:
        with self._producing():
            acknowledged = self._bulk.flush(upcoming=[(cuts.topic, 0)])
            cut = cuts.next_cut(acknowledged, is_whole=self._is_whole)
            self._bulk.append_records(cuts.topic, [SourceRecord(cuts.topic, cut, partition=0)])

    def _store(self) -> None:
        with self._producing():
            self._bulk.commit()

    @contextmanager
    def _producing(self) -> Iterator[None]:
        """Translate errors of the bulk producer into TaskFenced or BulkInterrupted."""
        try:
            yield
        except (MoldauError, OSError) as error:
            if isinstance(error, KafkaError) and error.code in _FENCED:
                raise self._fenced(str(error)) from error
            raise BulkInterrupted(str(error)) from error


def _by_topic(records: Sequence[SourceRecord]) -> Mapping[str, Sequence[SourceRecord]]:
    topics = set(map(attrgetter("topic"), records))
    if len(topics) == 1:
        return {topics.pop(): records}
    by_topic: dict[str, list[SourceRecord]] = {topic: [] for topic in topics}
    for record in records:
        by_topic[record.topic].append(record)
    return by_topic

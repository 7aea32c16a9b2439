"""Runs a sink task, which writes records to its target and then commits their offsets in the group `connect-NAME`.

A sink that stores offsets with its data continues from these offsets. Other sinks get the uncommitted records again
after a failure. While the target or the schema registry is unavailable, the task reads nothing, but stays in its group.

A topic that may have caused a failure is called a suspect. Its records are written in a batch of their own, to find out
whether they cause the failure. See `held_topics`.
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any

from confluent_kafka import OFFSET_INVALID, Consumer, KafkaError, KafkaException, Message
from confluent_kafka import TopicPartition as KafkaPartition

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.diagnostics.authorization_errors import GROUP, authorization_error
from moldau.client.diagnostics.read_errors import consumer_error
from moldau.client.errors import NotFound, Unreachable
from moldau.client.net.tls_renewal import TlsErrorLog, TlsWatch
from moldau.client.views.store import read_declarations
from moldau.connect.batching import BatchingSink, TargetUnavailable
from moldau.connect.change_runs import ChangeRecords
from moldau.connect.columnar.lake_records import LakeSink
from moldau.connect.columnar.records import ColumnarSink, ColumnRecords
from moldau.connect.connector import SinkConnector
from moldau.connect.fingerprinting import FingerprintingSink
from moldau.connect.origins import Origins
from moldau.connect.records import RowRecords, TopicPartition
from moldau.connect.replicas import ReplicaSink
from moldau.connect.revision_marks import RevisionMarks
from moldau.connect.runtime.acls import require_sink_rights
from moldau.connect.runtime.config import MAX_POLL_RECORDS, ConnectorConfig, SinkSettings
from moldau.connect.runtime.mirrored_topics import require_not_mirrored
from moldau.connect.runtime.outage import Outage, RegistryOutage
from moldau.connect.runtime.routing import TopicRoutes
from moldau.connect.runtime.sink.captured_rows import PlaceholderFilter
from moldau.connect.runtime.sink.change_columns import share_headers
from moldau.connect.runtime.sink.dead_letter_queue import DeadLetterQueue
from moldau.connect.runtime.sink.deleted_records import DeletedRecords
from moldau.connect.runtime.sink.incomplete_replicas import IncompleteReplicas
from moldau.connect.runtime.sink.offset_check import SinkHistoryCheck
from moldau.connect.runtime.sink.partition_messages import PartitionMessages, by_partition, last_messages
from moldau.connect.runtime.sink.poll_size import PollSize
from moldau.connect.runtime.sink.remote_wait import RemoteWait
from moldau.connect.runtime.sink.repeated_rows import RepeatedRows
from moldau.connect.runtime.sink.restored_types import RestoredTypes
from moldau.connect.runtime.sink.sink_conversion import SinkConversion
from moldau.connect.runtime.sink.sink_delivery import SinkDelivery
from moldau.connect.runtime.sink.subscription import PatternSubscription
from moldau.connect.runtime.sink.topic_ids import SinkTopicIds, require_new_topic
from moldau.connect.runtime.sink.view_watch import ViewWatch
from moldau.connect.runtime.tasks import ClientsOutdated, ConnectorTaskFailed, TaskState, TopicHeld, WorkerTask
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.errors import MoldauError
from moldau.serialization.changes.incomplete_topics import IncompleteTable, declared_tables
from moldau.serialization.copy_origin import OriginMarker
from moldau.serialization.errors import RegistryUnavailable
from moldau.worker.failures import record_of
from moldau.worker.tracing import Tracer

logger = logging.getLogger("moldau.connect")

_OWN_TARGET = "If only this sink writes to its target, set moldau.read.mirrored.topics=true"
_POLL_S = 0.25  # the poll timeout, which limits how long an idle task takes to notice a stop
# With --once, the task fails after this long without progress. The time must outlast a rebalance, which may wait for a
# killed member.
_ONCE_SILENCE_S = 60.0
# To test whether the target accepts a topic, the task writes only that topic for a while. The other topics wait at most
# this long.
_ALONE_S = 60.0
_LOGIN = ("bootstrap.servers", "security.", "sasl.", "ssl.", "https.ca.", "enable.ssl.", "enable.sasl.")
_NEW_TOPICS_MS = 10_000  # how often a sink looks for new and deleted topics
_REFRESH_MAX_MS = 3_600_000  # librdkafka's limit
_EOF = KafkaError._PARTITION_EOF
_IN_BULK = (RowRecords, ChangeRecords, ColumnRecords)  # the batches that need no object for each record


def group_of(connector: str) -> str:
    return f"connect-{connector}"


# The group coordinator is moving or loading: retrying the commit will succeed.
_COORDINATOR_MOVES = frozenset(
    {
        KafkaError.NOT_COORDINATOR,
        KafkaError.COORDINATOR_NOT_AVAILABLE,
        KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
        KafkaError._WAIT_COORD,
    }
)
_COMMIT_TRIES = 50


def commit(consumer: Consumer, offsets: list[KafkaPartition], sleep: Callable[[float], None] = time.sleep) -> None:
    """Commit offsets, or raise KafkaException.

    The commit is retried while the coordinator moves, because restarting the task would duplicate records.
    """
    for tries_left in reversed(range(_COMMIT_TRIES)):
        try:
            for partition in consumer.commit(offsets=offsets, asynchronous=False) or ():
                if partition.error is not None:
                    raise KafkaException(partition.error)
            return
        except KafkaException as error:
            if error.args[0].code() not in _COORDINATOR_MOVES or not tries_left:
                raise
            sleep(0.2)


def with_sink_login(connection: Connection, config: ConnectorConfig) -> Connection:
    """Add the login settings of a sink's consumer to a connection. An admin client would warn about the others."""
    login = {name: value for name, value in config.client.items() if name.startswith(_LOGIN)}
    return replace(connection, settings={**connection.settings, **login})


class SinkTask:
    """One run of a sink, from joining the group to a stop or a failure."""

    def __init__(
        self,
        config: ConnectorConfig,
        worker: WorkerSettings,
        connection: Connection,
        task: WorkerTask,
        tracer: Tracer | None = None,
    ) -> None:
        assert isinstance(config.common, SinkSettings)
        self._config = config
        self._settings = config.common
        self._task = task
        self._tracer = tracer
        self._commit_s = worker.commit_ms / 1000
        client = dict(config.client)
        self._poll_size = PollSize(int(client.pop(MAX_POLL_RECORDS)) if MAX_POLL_RECORDS in client else None)
        self._subscription: PatternSubscription | None = None
        if self._settings.pattern is not None:
            # librdkafka looks for new partitions at its own refresh interval, and ignores metadata.max.age.ms for that.
            refresh_ms = min(int(client.get("metadata.max.age.ms", _NEW_TOPICS_MS)), _REFRESH_MAX_MS)
            refresh_ms = int(client.setdefault("topic.metadata.refresh.interval.ms", str(refresh_ms)))
            interval_s = refresh_ms / 1000 if refresh_ms > 0 else math.inf
            self._subscription = PatternSubscription(config.name, self._settings.topic_filter(), interval_s)
        self._connection = replace(connection, settings={**connection.settings, **client})
        self._certificates = TlsWatch(self._connection.settings, {**connection.settings, **config.dead_letter_client})
        self._tls_errors = TlsErrorLog()
        self._origins = OriginMarker(self._connection)
        self._dead = DeadLetterQueue(config, self._settings, connection, task, self._origins)
        drops_records = bool(self._settings.transforms) or self._settings.tolerance == "all"
        self._deleted = DeletedRecords(config.name, task.counts, drops_records=drops_records)
        # The assigned partitions for which the sink's `open` must be retried, because the target was unavailable.
        self._unopened: list[TopicPartition] = []
        self._target = Outage(task, _ONCE_SILENCE_S)
        self._commit_due_s = 0.0
        self._committed: dict[TopicPartition, int] = {}
        self._at_end: set[TopicPartition] = set()
        self._assigned: set[TopicPartition] = set()
        # All partitions that a poll can return messages for. Revoked partitions are included, because a poll may return
        # messages from before a rebalance.
        self._ever_assigned: set[TopicPartition] = set()
        # With --once, the task stops at these offsets. They were the end offsets when the partitions were assigned.
        self._ends: dict[TopicPartition, int] = {}
        logged_in = with_sink_login(connection, config)
        self._cluster = Admin(logged_in)
        self._read_views = partial(read_declarations, logged_in)
        self._find_tables = partial(declared_tables, logged_in)
        self._views: ViewWatch | None = None
        read_committed = self._connection.settings.get("isolation.level") != "read_uncommitted"
        self._history = SinkHistoryCheck(logged_in, group_of(config.name), task.counts, read_committed=read_committed)
        self._incomplete = IncompleteReplicas(logged_in, self._cluster, self._settings.incomplete_tables)
        self._topic_ids = SinkTopicIds(self._cluster)
        self._remote_wait = RemoteWait(logged_in, task)
        # The topics that were assigned and have not been reported missing since. This set distinguishes a deleted topic
        # from one that never existed.
        self._found_topics: set[str] = set()
        self._outage = RegistryOutage(task, worker)
        # Messages that were read but must wait, because the schema registry is down or another topic is being written
        # alone.
        self._held: list[Message] = []
        # Used to find the topics with uncommitted records. Holds each partition's offset after the last message that
        # was passed to `_delivery`.
        self._put_offsets: dict[TopicPartition, int] = {}
        # If set, only this topic is written, to test whether the target accepts it. See `held_topics`.
        self._alone: str | None = None
        self._alone_until_s = 0.0
        self._paused: set[TopicPartition] = set()
        self._assignments = 0  # the number of assignments so far
        self._connection_failures = 0
        self._is_joining = True  # while this is true, --once must not treat an empty assignment as the end of the input
        # An error of a rebalance callback, saved because callbacks must not raise.
        self._failure: BaseException | None = None
        self._sink: SinkConnector
        self._conversion: SinkConversion
        self._delivery: SinkDelivery
        self._consumer: Consumer

    def run(self) -> None:
        """Start the sink and its consumer, and write records until a stop is requested or a failure occurs."""
        sink = self._config.make()
        assert isinstance(sink, SinkConnector)
        self._task.equip(sink)
        sink.skips_bad_records = self._settings.tolerance == "all"
        sink.has_dead_letter_topic = self._settings.dead_letters is not None
        sink.require_new_topic = partial(require_new_topic, self._cluster, self._config.name)
        sink.reads_one_topic = len(self._settings.topics) == 1
        sink.handles_revisions = self._settings.revisions == "apply"
        self._config.key_converter.exact_numbers = self._config.value_converter.exact_numbers = sink.exact_numbers
        self._sink = self._task.connector = sink
        self._delivery = SinkDelivery(sink, self._task, self._dead, self._target, self._tracer)
        sink.report_retry = self._delivery.calls.report_retry
        sink.suspect_topics = self._task.held.suspects
        try:
            topics = self._settings.topics
            dead_letters = self._settings.dead_letters
            require_sink_rights(self._connection, self._config, group_of(self._config.name), topics, dead_letters)
            if not self._start():
                return
            chain = self._chain = self._config.make_chain(self._task.counts)
            if chain.removes_data and dead_letters is not None:
                logger.warning(
                    "%s: dead letters in %s keep the data that the sink's transforms remove; transform in the source",
                    self._config.name,
                    dead_letters,
                )
            if isinstance(sink, FingerprintingSink):
                event_fields = {name for step in chain.steps for name in step.transform.event_fields}
                sink.origins = Origins(TopicRoutes(chain).route, self._partition_count, event_fields)
            if isinstance(sink, LakeSink):
                sink.note_transforms(chain)
            repeated = RepeatedRows(
                self._config.name, self._takes_repeated_rows, self._task.counts, takes_truncates=self._takes_truncates
            )
            self._conversion = SinkConversion(
                self._config, chain, takes_rows=sink.takes_rows, tolerates=sink.skips_bad_records, repeated=repeated
            )
            self._conversion.keyed_topics = sink.keyed_topics
            self._conversion.is_history = self._is_history
            if sink.omits_placeholders:
                self._conversion.placeholders = PlaceholderFilter(
                    self._config.name, self._task.counts, in_envelopes=sink.follows_declarations
                )
            if sink.handles_revisions:
                self._conversion.marks = RevisionMarks(sink.applies_revision)
            if isinstance(sink, ColumnarSink):
                self._conversion.use_columns(sink.json_columns)
            if isinstance(sink, LakeSink) and sink.typed_topics is not None:
                self._conversion.restore_types(sink.typed_topics)
            if isinstance(sink, FingerprintingSink):
                sink.find_tables = self._find_tables
            if isinstance(sink, ReplicaSink):
                types = RestoredTypes(self._config.key_converter, self._config.value_converter, chain, ())
                sink.with_types = types.restore
                sink.routes = TopicRoutes(chain)
            if isinstance(sink, ReplicaSink) and sink.views is not None:
                self._views, self._conversion.views = ViewWatch(self._read_views, chain, sink.views), sink.views
            self._consumer = self._connection.consumer(
                {
                    "group.id": group_of(self._config.name),
                    "enable.auto.commit": False,
                    "auto.offset.reset": "earliest",
                    "isolation.level": "read_committed",
                    # How long a killed worker's partitions stay unassigned.
                    "session.timeout.ms": 15_000,
                    "topic.metadata.refresh.interval.ms": _NEW_TOPICS_MS,
                    "error_cb": self._connection_failed,
                    "enable.partition.eof": self._task.once,
                    "fetch.wait.max.ms": 100,
                    # This also limits a fetch. Small fetches reuse their memory, but large ones keep asking the
                    # kernel for new pages.
                    "queued.max.messages.kbytes": 8192,
                    # With a full queue the client pauses fetching this long. The default of one second would starve a
                    # fast sink.
                    "fetch.queue.backoff.ms": 10,
                }
            )
            try:
                with self._delivery.calls.watching():
                    self._work()
            except Exception as error:
                if self._task.hold_back(self._blamed_for(error), error):
                    raise TopicHeld from error
                raise
            finally:
                # Closing the consumer revokes its partitions, which triggers a commit. Forget the pending offsets, so
                # that they are not committed.
                self._delivery.written.clear()
                self._consumer.close()
        finally:
            self._dead.close()
            sink.stop()
        if self._task.once and (failures := list(self._task.held.failures.values())):
            self._task.held.failures = {}  # the next attempt, if there is one, reads all topics
            raise failures[0].error

    def _blamed_for(self, error: Exception) -> set[str]:
        """Return the topics that may have caused an error. The set is empty if pausing topics would not help."""
        if not self._sink.has_several_topics:
            return set()
        if isinstance(error, IncompleteTable):
            return {error.topic}
        if (record := record_of(error)) is not None:
            return {record.topic}
        return self._uncommitted_topics() if error is self._delivery.calls.error else set()

    def _uncommitted_topics(self) -> set[str]:
        return {place.topic for place, offset in self._put_offsets.items() if self._committed.get(place, 0) < offset}

    def _partition_count(self, topic: str) -> int:
        return len(self._cluster.topics([topic])[0].partitions)

    def _start(self) -> bool:
        """Start the sink, retrying while its target is unavailable. Return False if a stop is requested first."""
        while not self._task.stopping.is_requested:
            try:
                with self._delivery.calls.watching(), self._delivery.calls:
                    self._sink.start()
            except TargetUnavailable as error:
                self._task.working()
                self._target.failed(error)
            else:
                self._target.end()
                return True
            while (self._target.retries.left_s or self._task.is_paused) and not self._task.stopping.is_requested:
                if self._task.is_paused:
                    self._task.working(TaskState.PAUSED)
                time.sleep(min(self._target.retries.left_s or _POLL_S, _POLL_S))
        return False

    def _subscribe(self, topics: list[str]) -> None:
        if topics:
            lose = partial(self._revoke, are_lost=True)
            self._consumer.subscribe(topics, on_assign=self._assign, on_revoke=self._revoke, on_lost=lose)

    def _work(self) -> None:
        """Subscribe, write records until the task stops, and make a final commit."""
        if self._task.once and not self._has_topics():
            return
        self._subscribe(self._settings.topics)
        self._task.working()
        try:
            self._read_and_write()
            self._chain.warn_of_missing_fields(is_last_call=True)
        finally:
            self._delivery.await_in_flight()  # finish the pending write even if reading failed
        if not self._commit(draining=True):
            logger.warning(
                "%s stops while its target is unavailable; unwritten records stay in the topic", self._task.name
            )
        elif self._task.once and isinstance(self._sink, BatchingSink):
            with self._delivery.calls:
                self._sink.finish()
        if self._task.once and isinstance(self._sink, ReplicaSink):  # The run may be shorter than a commit interval.
            self._task.differences = self._sink.differences()

    def _has_topics(self) -> bool:
        """Return whether any of the sink's topics exists, so that --once does not wait forever for an assignment.

        Raise NotFound if all topics that are listed by name are missing. May also raise Unreachable.
        """
        name = self._config.name
        pattern = self._settings.pattern
        if pattern is not None:
            if any(map(self._settings.topic_filter(), (topic.name for topic in self._cluster.topics()))):
                return True
            logger.warning("%s: no topic matches topics.regex=%s", name, pattern)
            return False
        missing: list[NotFound] = []
        for topic in self._settings.topics:
            try:
                self._cluster.topics([topic])
            except NotFound as error:
                missing.append(error)
        if len(missing) == len(self._settings.topics):
            raise missing[0]  # the task is retried: a source of this worker may be about to create the topic
        for not_found in missing:
            logger.warning("%s: %s", name, not_found)
        return True

    def _read_and_write(self) -> None:
        """Poll, write and commit in a loop, until a stop is requested or --once reaches the end."""
        self._commit_due_s = time.monotonic() + self._commit_s
        read_s = time.monotonic()
        while not self._task.stopping.is_requested:
            if self._subscription is not None:
                self._subscribe(self._subscription.changed_topics(self._consumer))
            if self._task.is_paused is not (self._task.state is TaskState.PAUSED):
                self._pause_or_resume()
            is_paused = self._task.state is TaskState.PAUSED
            if self._target.is_brief and not is_paused:
                time.sleep(min(self._target.retries.left_s, _POLL_S))
                messages = []
            else:
                self._pause_while_waiting()
                messages = self._read()
            if messages or self._held:
                self._take(messages)
            self._chain.warn_of_missing_fields(is_last_call=False)
            self._dead.declare_inputs(place.topic for place in self._assigned)
            if not is_paused and not self._target.retries.left_s:
                self._do_what_is_due()
                self._follow_suspects()
            if messages or self._held or self._target.is_on or is_paused:
                read_s = time.monotonic()
            elif self._task.once and time.monotonic() - read_s > _ONCE_SILENCE_S:
                raise ConnectorTaskFailed(
                    f"{self._config.name} got no records for {_ONCE_SILENCE_S:.0f} s, although it is not at the end of "
                    "its topics; check them with `moldau cluster health`"
                )
            self._check_tls()
            self._remote_wait.note_activity(self._paused)
            self._remote_wait.check(self._consumer, self._assigned)
            is_caught_up = self._is_at_end() and not self._target.is_on
            if is_caught_up and self._commit(draining=True) and not self._delivery.unsent:
                break

    def _check_tls(self) -> None:
        """Raise ClientsOutdated if the TLS files have changed, or TlsFailed if TLS connections fail.

        Without this check, the consumer would retry forever while the task shows RUNNING.
        """
        if self._certificates.is_outdated():
            self._delivery.await_in_flight()
            self._commit(draining=True)  # what cannot be written now stays in the topic
            raise ClientsOutdated
        if self._tls_errors.has_failed:
            self._tls_errors.has_failed = False
            with suppress(Unreachable):  # ignore an outage, because the consumer reconnects by itself
                self._connection.check()

    def _is_at_end(self) -> bool:
        """Return whether a --once run has reached the end of all partitions, ignoring topics paused after a failure."""
        if not self._task.once or self._is_joining or self._held:
            return False
        return self._at_end >= self._assigned - self._held_partitions()

    def _held_partitions(self) -> set[TopicPartition]:
        topics = self._task.held.paused
        return {place for place in self._assigned if place.topic in topics} if topics else set()

    def _follow_suspects(self) -> None:
        """Advance the search for the topic that made the task fail.

        A suspected topic is tested by writing its records without those of other topics. If such a test is running,
        commit the records; the topic is cleared of suspicion once that succeeds. If no test is running, resume a paused
        topic whose retry is due.
        """
        held = self._task.held
        if self._target.is_on or self._is_joining or not held.suspects:
            return
        failures = held.failures
        if self._alone is None:
            if not (self._task.once or self._held):
                held.retry_if_due()
        elif self._commit(draining=True) and (
            self._alone not in self._uncommitted_topics() or time.monotonic() > self._alone_until_s
        ):
            held.release(self._alone)
            self._alone = None
        if held.failures != failures:
            self._task.working()

    def _split_off_suspects(self, messages: list[Message]) -> tuple[list[Message], list[Message]]:
        """Split messages into a list to write now and a list to write later.

        Topics that are suspected of causing a failure come last. Each is written alone, after a commit.
        """
        suspects = self._task.held.suspects
        topics = {message.topic() or "" for message in messages} if suspects else set()
        if self._alone is None and topics.isdisjoint(suspects):
            return messages, []
        if self._alone is not None or self._target.is_on:
            return [], messages
        first = topics - suspects
        if not first and self._commit(draining=True):
            self._alone, self._alone_until_s = min(topics), time.monotonic() + _ALONE_S
            first = {self._alone}
        later = [message for message in messages if message.topic() not in first]
        return [message for message in messages if message.topic() in first], later

    def _do_what_is_due(self) -> None:
        """Retry failed calls, call the sink's `tick`, and commit if due.

        If all succeed, mark the target as available.
        """
        failures = self._target.failures
        is_retry = self._target.is_on
        if self._unopened:
            self._open()
        if self._target.failures == failures:
            self._delivery.retry()
            self._prepare_views()
            self._check_idle_replicas()
        if isinstance(self._sink, BatchingSink) and self._target.failures == failures:
            self._delivery.await_in_flight()
            try:
                with self._delivery.calls:
                    if self._sink.tick():
                        self._commit_due_s = 0.0
            except TargetUnavailable as error:
                self._target.failed(error)
        is_ending = is_retry and self._is_at_end()
        draining = is_ending or (self._task.is_draining and not is_retry)
        if (is_ending or time.monotonic() >= self._commit_due_s) and self._commit(draining=draining):
            self._commit_due_s = time.monotonic() + self._commit_s
            if isinstance(self._sink, ReplicaSink):
                with self._delivery.calls:
                    self._sink.check_target()
                    self._task.differences = self._sink.differences()
        if self._target.failures == failures:
            self._target.end()

    def _prepare_views(self) -> None:
        """Let the sink create target tables for the materialized views and captured tables whose topics are empty.

        Only the task that reads partition 0 creates a table. If a topic has records, its first batch creates the table
        instead, because old records may have columns that the view no longer declares.
        """
        topics = {place.topic for place in self._assigned if place.partition == 0}
        if not (self._views and isinstance(self._sink, FingerprintingSink) and (due := self._views.due(topics))):
            return
        for topic in filter(self._is_empty, self._views.look_ahead(topics)):
            self._delivery.await_in_flight()
            with self._delivery.calls:
                self._sink.prepare_view(topic)
        if not self._views.has_transforms:  # A transform may change a captured table's name, key or columns.
            self._delivery.await_in_flight()
            with self._delivery.calls:
                self._sink.prepare_copies(due, self._is_empty)

    def _check_idle_replicas(self) -> None:
        topics = self._incomplete.unexamined(self._task.held.paused)
        if topics and isinstance(self._sink, ReplicaSink):
            self._delivery.await_in_flight()
            # The check may end this run. The other topics' records would then be stored, but never counted.
            if self._uncommitted_topics() and not self._commit(draining=True):
                return
            self._incomplete.check_idle(self._sink, topics)
            self._commit_due_s = 0.0  # the next commit puts a wrong replica into the status

    def _is_empty(self, topic: str) -> bool:
        """Return whether a topic has never had a record. Return False if the cluster does not respond."""
        with suppress(MoldauError, KafkaException):
            if described := self._cluster.poll_topics([topic]):
                return not any(self._cluster.offsets(described[0].keys, latest=True).values())
        return False

    def _pause_while_waiting(self) -> None:
        """Pause the partitions whose records cannot be written now and would pile up in memory. Resume the rest."""
        waits = self._task.state is TaskState.PAUSED or self._held or self._target.is_on
        paused = self._paused | self._assigned if waits else self._held_partitions()
        if added := paused - self._paused:
            self._consumer.pause([KafkaPartition(*place) for place in added])
        if resumed := self._paused - paused:
            self._consumer.resume([KafkaPartition(*place) for place in resumed])
        self._paused = paused

    def _take(self, messages: list[Message]) -> None:
        """Check the messages of a poll against the sink's history, and pass them on."""
        groups = by_partition(messages, self._ever_assigned)
        if isinstance(self._sink, FingerprintingSink):
            self._history.read(self._config.name, last_messages(groups))
        self._put_or_hold(messages, groups)

    def _put_or_hold(self, polled: list[Message], groups: PartitionMessages | None = None) -> None:
        """Write the messages of a poll, or keep them for later. `groups` has the same messages by partition.

        Messages must wait while the schema registry is unavailable. They also wait while another topic is written
        alone, as a test of whether that topic causes a failure.
        """
        messages = polled
        if self._held:
            self._held += polled
            if self._task.state is TaskState.PAUSED or self._outage.retries.left_s:
                return
            messages = self._held
        messages, self._held = self._split_off_suspects(messages)
        if not messages:
            return
        try:
            self._check_topic_ids()
            self._put(messages, groups if messages is polled else None)
        except RegistryUnavailable as error:
            self._outage.conversion_failed(error)
            self._held = messages + self._held
            self._alone = None
            return
        self._outage.end()

    def _check_topic_ids(self) -> None:
        try:
            self._topic_ids.check()
        except BaseException:
            self._delivery.await_in_flight()
            self._delivery.written.clear()  # offsets of the old topic must not be committed for the new one
            raise

    def _read(self) -> list[Message]:
        """Wait briefly for one message, and return it together with the messages that are already fetched."""
        first = self._consumer.poll(0 if self._delivery.is_in_flight else _POLL_S)
        if self._failure is not None:
            raise self._failure
        if first is None:
            self._delivery.await_in_flight()  # no new records have arrived, so finish the pending write
            return []
        assignments = self._assignments
        connection_failures = self._connection_failures
        messages = [first]
        has_errors = first.error() is not None
        repeats_headers = self._conversion.repeats_headers(first)
        for count in self._poll_size.steps(messages, in_small_reads=repeats_headers):
            more = self._consumer.consume(count, 0)
            if self._failure is not None:
                raise self._failure
            has_errors = has_errors or any(map(Message.error, more))
            if self._assignments != assignments:
                # Drop the messages from before the rebalance; the new assignment decides where to resume.
                messages = more
                break
            if repeats_headers:
                share_headers([messages[-1], *more])
            messages += more
        if isinstance(self._sink, FingerprintingSink) and self._connection_failures != connection_failures:
            # A connection failed during this batch, so the cluster may have been restored from a backup. Read the batch
            # again, so that it cannot mix records from before and after the restore.
            for place, group in by_partition(messages).items():
                if place in self._assigned and (offset := group[0].offset()) is not None and offset >= 0:
                    self._consumer.seek(KafkaPartition(*place, offset))
            messages = [message for message in messages if (error := message.error()) and error.code() != _EOF]
        if has_errors:
            for message in messages:
                if (error := message.error()) is not None:
                    self._handle_error(message, error)
            messages = [message for message in messages if message.error() is None]
        return messages

    def _connection_failed(self, error: KafkaError) -> None:
        """Note a lost connection, so that the partitions are checked for lost records.

        The consumer calls this before it returns any message that it fetched after the failure.
        """
        self._tls_errors(error)
        self._connection_failures += 1
        self._history.unchecked |= self._assigned

    def _handle_error(self, message: Message, error: KafkaError) -> None:
        """Handle a message that carries an error.

        The end of a partition is noted, a missing topic is logged, and any other error is raised.
        """
        if error.code() == _EOF:
            self._at_end.add(_place(message))
        elif error.code() == KafkaError.UNKNOWN_TOPIC_OR_PART and message.topic() in self._found_topics:
            self._found_topics.discard(message.topic() or "")
            logger.warning(
                "%s: topic %s was deleted or is no longer shared; waiting for it", self._config.name, message.topic()
            )
        elif error.code() == KafkaError.UNKNOWN_TOPIC_OR_PART:
            # librdkafka reports each missing topic or pattern once. The name may be mistyped.
            logger.warning("%s: topic %s does not exist yet; waiting for it", self._config.name, message.topic())
        else:
            raise authorization_error(error, "read", GROUP, group_of(self._config.name)) or consumer_error(message)

    def _put(self, messages: Sequence[Message], groups: PartitionMessages | None) -> None:
        """Convert the messages of the assigned partitions, pass them to the sink, and track their offsets."""
        groups = groups or by_partition(messages)
        # A rebalance during the read may have revoked partitions: drop their records.
        if not groups.keys() <= self._assigned:
            messages = [message for message in messages if _place(message) in self._assigned]
            groups = by_partition(messages)
        after = {place: group[-1].offset() + 1 for place, group in groups.items()}
        self._task.topics.update(place.topic for place in after)
        self._incomplete.add(self._deleted.check(self._consumer, messages, after))
        self._remote_wait.note_activity(after)
        # Use the end offsets from the time of the assignment. With current end offsets, --once would never end if a
        # producer is faster than the sink.
        self._at_end.update(place for place, offset in after.items() if offset >= self._ends.get(place, math.inf))
        if self._views:
            self._views.before_batch({place.topic for place in after})
        began_s = time.monotonic()
        converted = self._conversion.convert(messages, after, groups)
        if isinstance(self._sink, ReplicaSink) and self._incomplete.has_gaps(after):
            self._delivery.await_in_flight()
            self._incomplete.check_batch(self._sink, converted.records)
        if isinstance(self._sink, FingerprintingSink):
            # Advance the history only after the conversion has succeeded. If the registry is unavailable, the
            # conversion fails, and this method is later called with the same batch.
            self._history.advance({place: group[0].offset() for place, group in groups.items()}, after)
        self._put_offsets |= after
        self._delivery.put(converted, after, groups if converted.sources is messages else None)
        rows = len(converted.records) if isinstance(converted.records, _IN_BULK) else 0
        self._poll_size.note_batch(rows, time.monotonic() - began_s, self._task.skipped)

    def _takes_repeated_rows(self, topic: str) -> bool:
        return self._settings.writes_repeated_rows or self._sink.takes_repeated_rows(topic)

    def _is_history(self, topic: str) -> bool:
        sink = self._sink
        return sink.follows_declarations and not self._settings.writes_repeated_rows and sink.keeps_history(topic)

    def _needs_whole_tables(self, places: Sequence[TopicPartition]) -> bool:
        """Return whether the sink may keep a replica or a history of a captured table."""
        sink = self._sink
        if not isinstance(sink, ReplicaSink):
            return False
        is_lake = isinstance(sink, LakeSink) and sink.lake is not None
        return sink.keeps_replicas or is_lake or any(self._is_history(place.topic) for place in places)

    def _takes_truncates(self, topic: str) -> bool:
        return self._sink.takes_truncates or self._is_history(topic)

    def _commit(self, *, draining: bool) -> bool:
        """Flush the sink and commit the offsets that it returns. Return False if the target is unavailable."""
        self._delivery.await_in_flight()
        if self._delivery.written.items() <= self._committed.items():
            return True
        if isinstance(self._sink, BatchingSink):
            self._sink.draining = draining
        try:
            with self._delivery.calls:
                durable = self._sink.flush(dict(self._delivery.written))
        except TargetUnavailable as error:
            self._target.failed(error)
            return False
        beyond = [place for place, offset in durable.items() if offset > self._delivery.written.get(place, -1)]
        if beyond:
            raise ConnectorTaskFailed(
                f"{self._config.name} flushed offsets beyond the records that it received: {beyond}"
            )
        self._dead.flush()
        offsets = [
            KafkaPartition(*place, offset) for place, offset in durable.items() if self._committed.get(place) != offset
        ]
        if offsets:
            commit(self._consumer, offsets)
        self._committed.update(durable)
        self._task.stored(self._delivery.count_committed(self._committed), self._committed)
        return True

    def _pause_or_resume(self) -> None:
        """Apply a request to pause or resume. A task commits before it pauses, and stays in its group."""
        if self._task.is_paused:
            self._commit(draining=True)
            self._task.working(TaskState.PAUSED)
        else:
            self._task.working()

    def _open(self) -> None:
        """Open the newly assigned partitions in the sink. If the sink returns stored offsets, consume from there."""
        places = self._unopened
        stored = {}
        try:
            with self._delivery.calls:
                stored = dict(self._sink.open(places)) if places else {}
            self._unopened = []
        except TargetUnavailable as error:
            self._target.failed(error)
        if isinstance(self._sink, FingerprintingSink):
            self._history.assign(self._sink, stored)
            if places and not (stored or self._unopened or self._ever_assigned):
                reads = self._settings.topic_filter()
                self._task.recent_errors.extend(self._history.check_new_target(self._sink, places, reads))
        self._consumer.assign([KafkaPartition(*place, stored.get(place, OFFSET_INVALID)) for place in places])
        self._assigned = set(places)
        self._ever_assigned |= self._assigned
        self._deleted.assign(stored)
        if places and not self._unopened and self._needs_whole_tables(places):
            self._incomplete.add(self._deleted.check_start(self._cluster, group_of(self._config.name), places))
        self._remote_wait.assign(stored)
        self._paused -= self._assigned
        # Resume explicitly, because a paused partition stays paused when it is assigned again.
        self._consumer.resume([KafkaPartition(*place) for place in places])
        self._pause_while_waiting()
        # Also commit the sink's own stored offsets to the consumer group. After a crash, the group's offsets may be
        # lower, and would show lag until the next record arrives.
        self._delivery.written |= {place: stored[place] for place in places if place in stored}

    # Rebalance callbacks, which run inside poll and consume.

    def _assign(self, _consumer: Consumer, partitions: list[KafkaPartition]) -> None:
        """Handle a new assignment: look up the topic ids, and open the partitions in the sink."""
        try:
            self._delivery.await_in_flight()
            places = [TopicPartition(partition.topic, partition.partition) for partition in partitions]
            self._topic_ids.assign({place.topic for place in places})
            if not self._settings.reads_mirrors:
                require_not_mirrored(self._cluster, {place.topic for place in places} - self._found_topics, _OWN_TARGET)
            self._found_topics.update(place.topic for place in places)
            self._sink.topic_ids = self._topic_ids.ids
            self._sink.has_several_topics = len({place.topic for place in places}) > 1
            self._origins.use_topic_ids(self._topic_ids.ids)
            if self._task.once and places:
                ends = self._cluster.offsets(places, latest=True)
                self._ends = {TopicPartition(*place): offset for place, offset in ends.items()}
            if self._views:
                self._views.assign()
            self._unopened = places
            self._open()
            self._assignments += 1
            self._is_joining = False
            self._at_end.clear()
        except Exception as error:  # noqa: BLE001 - raised again outside of the callback
            self._failure = error

    def _revoke(self, consumer: Consumer, partitions: list[KafkaPartition], *, are_lost: bool = False) -> None:
        """Give up partitions. Lost partitions are not committed, because they may already have a new owner."""
        try:
            if are_lost:
                self._delivery.await_in_flight()
            elif self._failure is None:
                self._commit(draining=True)
            self._leave(partitions)
        except Exception as error:  # noqa: BLE001 - raised again outside of the callback
            self._failure = error
        consumer.unassign()

    def _leave(self, partitions: Sequence[KafkaPartition]) -> None:
        """Drop the state of partitions that are no longer assigned, and close them in the sink."""
        places = [TopicPartition(partition.topic, partition.partition) for partition in partitions]
        self._assigned -= set(places)
        self._is_joining = True
        self._held = [message for message in self._held if _place(message) in self._assigned]
        self._delivery.forget()
        self._incomplete.forget()
        self._put_offsets = {}
        self._alone = None
        unopened = self._unopened
        self._unopened = []
        for place in places:
            self._delivery.written.pop(place, None)
            self._committed.pop(place, None)
        if places and not unopened:
            self._sink.close(places)


def _place(message: Any) -> TopicPartition:
    return TopicPartition(message.topic(), message.partition())

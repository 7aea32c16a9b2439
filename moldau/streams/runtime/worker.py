"""The stream worker: consumes its assigned partitions in bulk and writes in transactions.

confluent-kafka provides group membership (its partitions stay paused), the producer and transactions; the bulk reader
fetches. The outputs, state changes and offsets of each commit interval are one transaction, so every record is
processed exactly once, whenever a process is killed.

    join the group -> restore state from changelogs -> fetch, process, commit, in a loop

In a rebalance, the tasks that stay keep their state, and work between the batches of the others' restore. With the
eager `range` assignor they pause until the new assignment is known; with `cooperative-sticky` they do not.

A cluster error ends the session: its transaction is aborted, and a new session resumes from the last commit.
"""

from __future__ import annotations

import logging
import math
import sys
import time
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterable
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from confluent_kafka import OFFSET_INVALID, Consumer, KafkaException, Message, Producer, TopicPartition

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader, FetchedPartition, OffsetOutOfRange
from moldau.client.diagnostics.authorization_errors import (
    GROUP,
    TOPIC,
    TRANSACTIONAL_ID,
    authorization_error,
    explain_authorization,
)
from moldau.client.diagnostics.permission_check import RequiredAcl, require_permissions
from moldau.client.errors import Unreachable
from moldau.client.model import EARLIEST
from moldau.client.pipeline.model import PipelineError
from moldau.client.pipeline.reports import RestoreProgress
from moldau.client.producer.call_timeout import call_within
from moldau.core.base.errors import ErrorCode, KafkaError
from moldau.streams.columnar.records import RecordColumns, columns
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.dsl.topology import calls_functions
from moldau.streams.engine.engine import Partition, StreamEngine
from moldau.streams.engine.error_handling import Headers, OffsetCallback
from moldau.streams.engine.recent_drops import RecentDrops
from moldau.streams.engine.stream_time import EngineClock
from moldau.streams.engine.user_loop import UserLoop
from moldau.streams.engine.work_budget import WorkBudget
from moldau.streams.errors import Unwritable, WriteFailed
from moldau.streams.runtime.acls import required_acls
from moldau.streams.runtime.assignors import COOPERATIVE, EAGER, STRATEGY, has_copartitioned_topics, is_cooperative
from moldau.streams.runtime.config import StreamsConfig, split_settings
from moldau.streams.runtime.input_partitions import PartitionWatch, keyed_topics, more_partitions
from moldau.streams.runtime.internal_topics import delete_retention_ms, prepare_topics, topic_ids
from moldau.streams.runtime.offset_metadata import OffsetMetadataCodec
from moldau.streams.runtime.process_identity import ProcessIdentity
from moldau.streams.runtime.queries.peers import client_id_with_address
from moldau.streams.runtime.registry_gate import RegistryGate
from moldau.streams.runtime.rejected_records import PERMANENT, RejectedRecords, fingerprint
from moldau.streams.runtime.route_targets import RouteTargets
from moldau.streams.runtime.state_restorer import RestoreInterrupted, StateRestorer, pieces
from moldau.streams.runtime.table_readers import GlobalTableReader, TableBarrier
from moldau.streams.runtime.transaction_timeout import DEFAULT_MS, SETTING, TransactionTimeout
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.snapshot_manager import StateSnapshotManager
from moldau.streams.state.state_dir import remove_abandoned_spills
from moldau.worker.backoff import Backoff
from moldau.worker.failures import reported_error
from moldau.worker.shutdown import ShutdownFlag
from moldau.worker.tracing import HEADER, Span, Tracer, tracer_from_environment

logger = logging.getLogger("moldau.streams")

_REQUEST_TIMEOUT_S = 30.0
_OFFSETS_S = DEFAULT_MS / 1000  # the broker aborts the transaction after this
_GRACE_S = 1.0  # lets the client's own, more informative timeout fire first
_READ_S = 0.02
ONCE_IDLE_S = 1.0  # records in internal topics arrive within this time
_PIECE_RECORDS = 1 << 16  # fed at once; between pieces a commit may be due
_TIGHT_RECORDS = 1 << 14  # per piece and per transaction while memory is tight
_PIECE_S = 0.3  # target time per piece if user functions run: several times a commit's duration
_FIRST_PIECE, _LARGEST_PIECE = 1, 4096  # records; a function may become slow at any time
_SLOW_PIECE_S = 1.0  # a piece that took longer may have made its transaction time out
_SESSION_TIMEOUT_MS = 9000  # after which other processes take over from a killed one
_FIRST_WAIT_S, _LONGEST_WAIT_S = 0.2, 10.0
_RESTORE_SLICE_S = 0.3  # of restoring, after which the other tasks work for one commit interval
_SECOND_ROUND_S = 3.0  # a new member gets its partitions only after their owners have revoked them
_REPEATABLE_WRITES = 1 << 17  # a larger transaction is not kept for `_repeat_transaction`
_STALE_GENERATION = (ErrorCode.ILLEGAL_GENERATION, ErrorCode.REBALANCE_IN_PROGRESS)
_GENERATION_TRIES = 4
_ONCE_TRIES = 7  # consecutive failures (about 12 seconds) before a `once` run gives up


class WorkerActivity(NamedTuple):
    """When a worker last had work and last looked for some, in monotonic seconds, and how many tasks it had then."""

    busy_s: float
    checked_s: float = 0.0
    tasks: int = 0


class StreamWorker:
    """Runs sessions until a stop is requested. Raises the errors that retrying cannot fix."""

    def __init__(
        self,
        plan: ExecutionPlan,
        connection: Connection,
        stopping: ShutdownFlag,
        *,
        commit_interval_ms: int | None = None,
        once: bool = False,
    ) -> None:
        """`once`: request a stop at the end of the input. Raises ConfigError."""
        self.options, self.connection = split_settings(connection)
        if commit_interval_ms is not None:
            self.options = replace(self.options, commit_interval_ms=commit_interval_ms)
        self._plan = plan
        self._is_cooperative = is_cooperative(plan, self.connection.settings)
        wait_s = self.options.registry_wait_ms / 1000 if once else math.inf
        self._registry = RegistryGate(plan, connection, stopping, wait_s)
        self._stopping = stopping
        self._snapshots = StateSnapshotManager(self.options.directory(plan.app), self.options.snapshot_interval_ms)
        self._once = once
        self.ends_itself = True  # with `once`; else its owner watches `WorkerSession.activity`
        self._tracer = tracer_from_environment(plan.app)
        self._refusals = RejectedRecords()
        self._budget = WorkBudget()
        self._timeout = TransactionTimeout(self.connection.settings)
        self._user_loop = UserLoop(plan.lifespans)
        self.engine: StreamEngine | None = None  # the current one, for queries
        self.session: WorkerSession | None = None
        self.recent_drops = RecentDrops()
        self.retried_error: PipelineError | None = None  # what ended the last session, until the next one commits

    @property
    def member(self) -> str:
        """This process's group member id, or empty."""
        return "" if self.session is None else self.session.member

    @property
    def problem(self) -> PipelineError | None:
        """Why the program makes no progress, if it knows."""
        waiting = self._registry.problem
        return reported_error(waiting) if waiting else self.retried_error

    def purgeable_offsets(self) -> dict[Partition, int]:
        """The committed offsets in repartition topics. Records before them are never read again."""
        engine, session = self.engine, self.session
        committed = {} if session is None else session.committed
        return (
            {}
            if engine is None
            else {place: committed[place] for place in engine.repartition_partitions() if place in committed}
        )

    def run(self) -> None:
        """Raises TaskFailed, StateMismatch, MissingSourceTopic, LoginFailed, CorruptData; with `once` also outages."""
        # All sessions share one transactional id, so each immediately aborts what the last one left open.
        with closing(ProcessIdentity(self._plan.app, self.options.directory(self._plan.app))) as identity:
            require_permissions(self.connection, required_acls(self._plan, identity.transactional_id))
            with closing(self._registry), closing(self._user_loop):
                self._registry.register()
                self._user_loop.start(lambda: self._stopping.is_requested)
                try:
                    self._run(identity)
                finally:
                    self._close_stores()

    def _close_stores(self) -> None:
        """Not at the end of a session: while the cluster is unreachable, queries still get the last commit."""
        if self.engine is not None:
            self.engine.memory.close()
        remove_abandoned_spills(self.options.directory(self._plan.app))

    def _run(self, identity: ProcessIdentity) -> None:
        backoff = Backoff(_FIRST_WAIT_S, _LONGEST_WAIT_S)

        def committed() -> None:
            backoff.succeeded()
            self.retried_error = None

        while not self._stopping.is_requested:
            news = self._refusals.findings
            try:
                cluster = Admin(self.connection)
                partitions = prepare_topics(cluster, self._plan)
                self._snapshots.tombstones_ms = partial(delete_retention_ms, cluster)
                ids = topic_ids(cluster, self._plan)
                session = WorkerSession(
                    self._plan.app,
                    self.connection,
                    self._stopping,
                    self.options,
                    self._snapshots,
                    identity,
                    self._refusals,
                    self._registry,
                    self._tracer,
                    is_cooperative=self._is_cooperative,
                    timeout=self._timeout,
                )
                session.once, session.ends_itself = self._once, self.ends_itself
                if self.session is not None:
                    session.inherit(self.session)
                self.session = session
                self._close_stores()
                memory = MemoryBudget(self.options.memory_bytes, self.options.directory(self._plan.app))
                engine = StreamEngine(
                    self._plan,
                    partitions,
                    session.write,
                    EngineClock(once=self._once),
                    ids,
                    self._registry.formats,
                    memory,
                )
                engine.clock.budget, engine.clock.user_loop = self._budget, self._user_loop
                engine.formats.topic_exists = RouteTargets(self.connection).exists
                engine.fed.update(session.fed)
                engine.dropped.update(session.dropped)
                engine.recent_drops = self.recent_drops
                self.engine = engine
                session.run(engine, self._plan.inputs, committed)
                self._snapshots.take(self.engine.states, last=True)
            except (KafkaException, KafkaError, Unreachable, WriteFailed) as error:
                self._timeout.failed()
                if isinstance(error, KafkaException) and error.args[0].code() == ErrorCode.INVALID_TRANSACTION_TIMEOUT:
                    self._timeout.reset()  # the broker allows less
                if self._refusals.findings > news:
                    logger.info("the broker rejected a record; repeating the transaction to find it")
                    continue
                if self.session is not None and self.session.written_topics:
                    # A denied write only shows as a failed delivery, and trying again cannot help.
                    written = sorted(self.session.written_topics)
                    require_permissions(self.connection, [RequiredAcl("write", TOPIC, topic) for topic in written])
                wait_s = backoff.failed()
                if self._once and backoff.tries == _ONCE_TRIES:
                    raise
                text = error.args[0].str() if isinstance(error, KafkaException) else error
                self.retried_error = reported_error(f"{text}; trying again")
                logger.warning("%s; trying again in %.1f s", text, wait_s)
                self._stopping.wait(wait_s)
        if self._tracer is not None:
            self._tracer.close()


class WorkerSession:
    """One membership of the group, with one producer."""

    def __init__(
        self,
        app: str,
        connection: Connection,
        stopping: ShutdownFlag,
        options: StreamsConfig,
        snapshots: StateSnapshotManager,
        identity: ProcessIdentity,
        refusals: RejectedRecords,
        registry: RegistryGate,
        tracer: Tracer | None = None,
        *,
        is_cooperative: bool = False,
        timeout: TransactionTimeout,
    ) -> None:
        self._timeout = timeout
        self._is_cooperative = is_cooperative
        self._app = app
        self._stopping = stopping
        self._commit_interval_s = options.commit_interval_ms / 1000
        self._snapshots = snapshots
        self._connection = connection
        client_id = client_id_with_address(connection.settings.get("client.id", "moldau"), options.application_server)
        own = {
            "client.id": client_id,
            STRATEGY: COOPERATIVE if is_cooperative else EAGER,
        }
        member = replace(connection, settings={**connection.settings, **own})
        self._identity = identity
        self._refusals = refusals
        self._registry = registry
        self._transactional_id = identity.transactional_id
        self._consumer: Consumer = member.consumer(
            {
                "group.id": app,
                "enable.auto.commit": False,
                "auto.offset.reset": "earliest",
                "isolation.level": "read_committed",
                "session.timeout.ms": _SESSION_TIMEOUT_MS,
                "heartbeat.interval.ms": 1000,
                "fetch.wait.max.ms": 100,
                "queued.max.messages.kbytes": 1024,
            }
        )
        self._producer, self._producer_timeout_ms = self._new_producer(), timeout.ms
        self.written_topics: defaultdict[str, int] = defaultdict(int)  # records, including uncommitted ones
        self._reader = BulkReader(connection)
        self._parts: deque[FetchedPartition] = deque()  # read and not yet fed
        self._rest: RecordColumns | None = None  # of the first part, if it is fed in pieces
        self._piece: dict[Partition, int] = {}  # how many records are fed at once
        self._has_functions = False
        self._engine: StreamEngine
        self._ids: OffsetMetadataCodec
        self._barrier: TableBarrier
        self._global_tables: GlobalTableReader
        self._assigned: list[Partition] | None = None  # a new assignment that is not initialized yet
        self._watch: PartitionWatch
        self._owned: set[Partition] = set()  # with cooperative rebalances
        self._joined_as = ""  # the member id of the last assignment
        self._is_revoked = False  # by an eager rebalance that is not complete
        self._is_closing = False
        self._slice_due_s = 0.0
        self._writes: list[tuple[Any, ...]] = []  # of the open transaction
        self._open: set[Partition] = set()
        self._waiting: dict[Partition, int] = {}  # next offsets of the partitions that are not ready
        self._owns_partitions = False  # the open partitions are owned; false during a rebalance
        self._in_transaction = False
        self._fed = False
        self._is_lost = False
        self._restorer: StateRestorer | None = None
        self._tracer = tracer
        self._span: Span | None = None  # covers the work of the next commit
        self.committed: dict[Partition, int] = {}  # the offsets of the last commit
        self._committed_ms = 0  # when the last transaction was committed
        self._stored_offsets: dict[Partition, int] = {}  # the group's offsets, as this session has found or left them
        self.once = False  # end when nothing is left to do
        self.ends_itself = True
        self.activity = WorkerActivity(time.monotonic())
        # The engine's counters as of the last commit: the next session reads and counts later records again.
        self.fed: Counter[str] = Counter()
        self.dropped: Counter[str] = Counter()
        self.written: Counter[str] = Counter()  # by topic
        self._written_before: Counter[str] = Counter()  # by earlier sessions
        self.has_run = False  # it has committed, or has found nothing to do
        self._processed: dict[Partition, int] = {}  # like `committed`, but also where there was nothing to commit
        self.slow_until: dict[Partition, int] = {}  # the last offset of a slow piece

    def _new_producer(self) -> Producer:
        return self._connection.producer(
            {
                "transactional.id": self._transactional_id,
                "on_delivery": self._refusals.delivered,
                SETTING: self._timeout.ms,
                "partitioner": "murmur2_random",
                "compression.type": "lz4",
                "linger.ms": 5,
                "queue.buffering.max.messages": 10_000_000,
            }
        )

    def _adopt_timeout(self) -> None:
        """Between transactions. A producer's timeout cannot change, so it is replaced."""
        if self._producer_timeout_ms != self._timeout.ms:
            self._producer, self._producer_timeout_ms = self._new_producer(), self._timeout.ms
            self._producer.init_transactions(_REQUEST_TIMEOUT_S)

    def inherit(self, earlier: WorkerSession) -> None:
        """Take over what outlasts a failed session."""
        self.fed, self.dropped, self.slow_until = earlier.fed, earlier.dropped, earlier.slow_until
        self.written = self._written_before = earlier.written

    @property
    def is_running(self) -> bool:
        """Whether it has its partitions and their state."""
        return self._owns_partitions and self._restorer is None

    @property
    def restore_progress(self) -> RestoreProgress | None:
        restorer = self._restorer
        return None if restorer is None else restorer.progress

    def is_past(self, place: Partition, offset: int) -> bool:
        """Whether this session will not process the record: it has done so, or the partition is another member's."""
        return place not in self._open or self._processed.get(place, -1) > offset

    @property
    def member(self) -> str:
        try:
            return self._consumer.memberid() or ""
        except RuntimeError:  # it was closed
            return ""

    def write(
        self,
        topic: str,
        key: bytes | None,
        value: bytes | None,
        timestamp: int | None = None,
        partition: int = -1,
        headers: Headers | None = None,
        written: OffsetCallback | None = None,
    ) -> None:
        """Write a record in the open transaction, beginning one if needed. Raises WriteFailed, Unwritable."""
        self.written_topics[topic] += 1
        delivered = self._refusals.delivered if written is None else _offset_callback(written, self._refusals)
        suspect = None
        if self._refusals.suspects and (found := fingerprint(topic, key, value)) in self._refusals.suspects:
            if reason := self._refusals.reason(found, timestamp):
                raise Unwritable(f"topic {topic} rejects the record: {reason}")
            suspect = found
            self._flush()
        if self._tracer is not None:
            headers = [*(each for each in headers or () if each[0] != HEADER), (HEADER, self._traced(()).traceparent)]
        try:
            if not self._in_transaction:
                self._producer.begin_transaction()
                self._in_transaction = True
            while True:
                try:
                    self._producer.produce(
                        topic, value, key, partition, on_delivery=delivered, timestamp=timestamp or 0, headers=headers
                    )
                    break
                except BufferError:
                    self._producer.poll(0.1)
        except KafkaException as error:
            if error.args[0].code() in PERMANENT:
                raise Unwritable(f"topic {topic} rejects the record: {error.args[0].str()}") from error
            raise WriteFailed(f"{topic}: {error}") from error
        if len(self._writes) < _REPEATABLE_WRITES:
            self._writes.append((topic, key, value, timestamp, partition, headers, written))
        if suspect is not None:
            self._flush(suspect, timestamp)

    def _flush(self, alone: int | None = None, timestamp: int | None = None) -> None:
        """Wait for the delivery reports. `alone`: the fingerprint, if only one record is in flight."""
        self._refusals.take_error()
        try:
            left = self._producer.flush(_REQUEST_TIMEOUT_S)
        except KafkaException as error:
            raise WriteFailed(str(error)) from error
        if rejected := self._refusals.take_error():
            if alone is not None:
                self._refusals.reject(alone, timestamp, rejected)
            raise WriteFailed(rejected.str())
        if left:
            raise WriteFailed("the broker does not respond")

    def run(self, engine: StreamEngine, topics: list[str], committed: Any) -> None:
        """Run until a stop is requested or an error is raised. `committed` is called after each commit."""
        self._engine = engine
        keyed = {topic: engine.partitions[topic] for topic in keyed_topics(engine.plan)}
        self._ids = OffsetMetadataCodec(engine.plan, engine.topic_ids, keyed)
        self._watch = PartitionWatch(self._consumer, engine.plan, engine.partitions)
        self._has_functions = any(calls_functions(root) for roots in engine.plan.sources.values() for root in roots)
        self._barrier = TableBarrier(self._connection, engine, self._reader)
        self._global_tables = GlobalTableReader(self._connection, engine, self._registry)
        clean = False
        try:
            with explain_authorization("write", TRANSACTIONAL_ID, self._transactional_id):
                self._producer.init_transactions(_REQUEST_TIMEOUT_S)
            self._global_tables.load(self._stopping)
            self._consumer.subscribe(topics, on_assign=self._assign, on_revoke=self._revoke, on_lost=self._lose)
            due = time.monotonic()
            while not self._stopping.is_requested:
                self._poll_group()
                if self._is_lost:
                    raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, "our partitions were reassigned to other members")
                if self._assigned is not None:
                    self._begin()
                self._global_tables.read()
                self._read()
                if self._owns_partitions and (time.monotonic() >= due or self._is_full()):
                    is_busy = self._commit() or self._waiting or self._parts or self._reader.drained() < self._open
                    is_busy = is_busy or engine.has_more_work or self._barrier.positions
                    is_busy = is_busy or (self.once and not self._has_read_own_writes())
                    self._pause(engine.backlogged())
                    committed()
                    self._adopt_timeout()
                    self.has_run = self.has_run or bool(self.committed) or not is_busy
                    engine.memory.enforce()
                    self._snapshots.take(engine.states)
                    due = time.monotonic() + self._commit_interval_s
                    busy_s = max(due, self.activity.busy_s) if is_busy else self.activity.busy_s
                    self.activity = WorkerActivity(busy_s, due, len(self._open))
                    if self.once and self.ends_itself and due - busy_s > ONCE_IDLE_S:
                        self._stopping.request()
            if self._owns_partitions:
                self._commit()
            clean = True
        finally:
            self._end(clean=clean)

    def _has_read_own_writes(self) -> bool:
        """Whether a fetch after the last commit found each internal topic read to its end. A broker may stall."""
        internal = set(self._engine.plan.internal_topics)
        places = (place for place in self._reader.positions if place[0] in internal)
        return all(self._reader.empty_at_ms.get(place, -1) >= self._committed_ms for place in places)

    def _is_full(self) -> bool:
        """Whether to commit early, because the changes of a transaction cannot spill."""
        return self._engine.memory.is_tight and 2 * (self._engine.fed.total() - self.fed.total()) >= _TIGHT_RECORDS

    def _poll_group(self) -> None:
        """Poll the consumer, which runs rebalances. Errors other than a denial pass, or fail a later request."""
        # Only once this process is joining: a group that became empty would wait group.initial.rebalance.delay.ms.
        if self._identity.has_predecessor and self.member:
            self._identity.remove_predecessor(self._connection)
        message = self._consumer.poll(0)
        denied = message and authorization_error(message.error(), "read", GROUP, self._app)
        if denied:
            raise denied

    def _read(self) -> None:
        if not self._open or not self._owns_partitions:
            time.sleep(_READ_S)
            return
        ready = {place: position for place, position in self._waiting.items() if self._engine.ready(*place)}
        if ready:
            self._reader.seek(ready)
            self._waiting = {place: at for place, at in self._waiting.items() if place not in ready}
        if not self._parts:
            try:
                most = _TIGHT_RECORDS if self._engine.memory.is_tight else _PIECE_RECORDS
                parts = self._barrier.passed(self._reader.read(_READ_S))
                self._parts.extend(piece for part in parts for piece in pieces(part, most))
            except OffsetOutOfRange as gone:
                ((key, first),) = self._reader.offsets([gone.key], EARLIEST).items()
                logger.warning(
                    "%s-%d: offsets %d to %d were deleted before they were read", *key, gone.offset, first - 1
                )
                self._reader.seek({key: first})
        if self._parts:
            self._feed()

    def _feed(self) -> None:
        """Feed the first part, or as much of it as user functions can process in a short time."""
        part = self._parts[0]
        place, records = part[:2], self._rest
        if records is None:
            if self._tracer is not None:
                self._traced(value for each in part.records() for name, value in each.headers if name == HEADER)
            records = columns(part)
        size = self._piece.get(place, _FIRST_PIECE) if self._has_functions else len(records)
        if self._has_functions and part.position <= self.slow_until.get(place, -1):
            size = 1  # the same piece again would time out again
        piece = records.slice(0, size) if size < len(records) else records
        if not self._registry.admits(self._engine.schema_ids(*place, piece)):
            self._rest = records
            return
        self._fed = True
        if size < len(records):
            records, self._rest = piece, records.slice(size, len(records))
            self._parts[0] = part._replace(position=int(self._rest.offsets[0]))
        else:
            self._rest = None
            self._parts.popleft()
        if len(records):
            self._engine.clock.now_ms = time.time_ns() // 1_000_000
            began_s = time.monotonic()
            with self._timeout.working():
                self._engine.feed(*place, records)
            took_s = max(time.monotonic() - began_s, 1e-6)
            if took_s > _SLOW_PIECE_S:
                self.slow_until[place] = max(int(records.offsets[-1]), self.slow_until.get(place, -1))
            fitting = int(len(records) * _PIECE_S / took_s)
            self._piece[place] = max(1, min(fitting, 4 * size, _LARGEST_PIECE))

    def _commit(self) -> bool:
        """Commit the work since the last commit. Returns whether there was any."""
        self._watch.check(has_records=self._fed)
        now_ms = time.time_ns() // 1_000_000
        unfed = self._barrier.positions | {part[:2]: part.position for part in reversed(self._parts)}
        reached = {**self._reader.positions, **unfed}
        self._engine.reached(reached)
        for place in self._open & self._reader.drained() - unfed.keys():
            self._engine.wait(*place, now_ms if self.once else self._reader.empty_at_ms.get(place))
        self._engine.clock.now_ms = now_ms
        with self._timeout.working():
            self._engine.commit(now_ms)
        if not self._fed and not self._in_transaction:
            self._processed = reached
            self._engine.committed()
            self._timeout.committed()
            return False
        if not self._in_transaction:
            self._producer.begin_transaction()
            self._in_transaction = True
        # Also of the paused partitions, whose tasks still write: the offsets fence this member, and delay the next one.
        positions = [
            TopicPartition(
                topic, partition, position, metadata=self._ids.metadata(topic, self._engine.times(topic, partition))
            )
            for (topic, partition), position in (self._waiting | reached).items()
            if (topic, partition) in self._open
        ]
        self._add_offsets(positions)
        self._producer.commit_transaction(_REQUEST_TIMEOUT_S)
        self._committed_ms = time.time_ns() // 1_000_000
        self._stored_offsets |= {(each.topic, each.partition): each.offset for each in positions}
        self._writes = []
        self._engine.committed()
        self._timeout.committed()
        self.committed = self._processed = reached
        self.written = self._written_before + Counter(self.written_topics)
        self.fed, self.dropped = self._engine.fed.copy(), self._engine.dropped.copy()
        self._in_transaction = False
        self._fed = False
        self._end_span(None)
        return True

    def _add_offsets(self, positions: list[TopicPartition]) -> None:
        """A cooperative rebalance may raise the group's generation while the request is on its way.

        That fails the transaction although this member still owns the partitions. Writing it again keeps the state.
        """
        for tries in range(1, _GENERATION_TRIES + 1):
            if self.member != self._joined_as:  # without a member id, the broker would check no generation
                raise KafkaError(ErrorCode.UNKNOWN_MEMBER_ID, "our partitions were reassigned to other members")
            try:
                self._send_offsets(positions)
            except KafkaException as error:
                is_stale = self._is_cooperative and error.args[0].code() in _STALE_GENERATION
                if not is_stale or tries == _GENERATION_TRIES or len(self._writes) >= _REPEATABLE_WRITES:
                    raise
                self._repeat_transaction()
            else:
                return

    def _repeat_transaction(self) -> None:
        writes, self._writes, counts = self._writes, [], self.written_topics.copy()
        self._producer.abort_transaction(_REQUEST_TIMEOUT_S)
        self._producer.begin_transaction()
        for each in writes:
            self.write(*each)
        self.written_topics = counts

    def _send_offsets(self, positions: list[TopicPartition]) -> None:
        """Add the offsets to the transaction, with a time limit of our own.

        librdkafka looks for the group coordinator without a time limit, and meanwhile the group waits for this process.
        """
        producer, group = self._producer, self._consumer.consumer_group_metadata()
        call_within(
            _OFFSETS_S + _GRACE_S,
            "send offsets",
            lambda: producer.send_offsets_to_transaction(positions, group, _OFFSETS_S),
        )

    def _traced(self, parents: Iterable[bytes | None]) -> Span:
        """The span of the next commit. It begins with the first batch, whose records have `parents`."""
        assert self._tracer is not None
        if self._span is None:
            self._span = self._tracer.start(f"process {self._app}", parents, messaging__operation__type="process")
        return self._span

    def _end_span(self, error: BaseException | None) -> None:
        if self._span is not None:
            self._span.end(error)
            self._span = None

    # Partition assignment.

    def _assign(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        (consumer.incremental_assign if self._is_cooperative else consumer.assign)(partitions)
        joined_before, self._joined_as = self._joined_as, self.member
        self._identity.joined(self._joined_as)
        consumer.pause(partitions)  # the bulk reader fetches them
        assigned = [(each.topic, each.partition) for each in partitions]
        if self._is_cooperative:
            self._owned.update(assigned)
            self.activity = WorkerActivity(time.monotonic() + (0 if self._owned else _SECOND_ROUND_S))
            if assigned or not self._owned:  # a restore continues through the rounds that change nothing here
                self._assigned = list(self._owned)
            return
        self._assigned, self._is_revoked = assigned, False
        # Now, not later: the next assignment may return a partition after another member has advanced it.
        # A member that expired after it had revoked its partitions is not told that it lost them, but has a new id.
        self._release(self._open.difference(assigned if self._joined_as == joined_before else ()))

    def _revoke(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        if self._owns_partitions:
            self._commit()
        if not self._is_cooperative:
            self._owns_partitions, self._is_revoked, self._assigned = False, True, None
            consumer.unassign()
            return
        if not self._is_closing:  # else the state stays, for the last snapshot and for queries
            self._owned.difference_update((each.topic, each.partition) for each in partitions)
            self._assigned = list(self._owned)
            self._release(self._open - self._owned)
        consumer.incremental_unassign(partitions)

    def _lose(self, consumer: Consumer, partitions: list[TopicPartition]) -> None:
        # Other members reprocess what was not committed, and may already have advanced.
        if self._is_cooperative:
            consumer.incremental_unassign(partitions)
        else:
            consumer.unassign()
        self._owns_partitions = False
        self._is_lost = True

    def _pause(self, places: list[Partition]) -> None:
        """Directly after a commit: stop reading partitions until they are ready again."""
        paused = {place: self._processed[place] for place in places if place not in self._waiting}
        self._stop_reading(set(paused))
        self._waiting |= paused

    def _stop_reading(self, gone: set[Partition]) -> None:
        self._reader.forget(gone)
        self._barrier.forget(gone)
        if self._parts and self._parts[0][:2] in gone:
            self._rest = None
            self._registry.stop_waiting()
        self._parts = deque(part for part in self._parts if part[:2] not in gone)

    def _release(self, gone: set[Partition]) -> None:
        self._stop_reading(gone)
        for place in gone:
            self._engine.close(*place)
            self._waiting.pop(place, None)
        self._open -= gone

    def _begin(self) -> None:
        """Initialize newly assigned partitions. Those that this process had already continue with their state."""
        new, self._assigned = sorted(set(self._assigned or ()) - self._open), None
        if self._open and not self._owns_partitions and not self._is_cooperative:
            self._check_kept()
        if not new:
            self._owns_partitions = True
            return
        grown = {topic for topic, partition in new if partition >= self._engine.partitions[topic]}
        if grown:
            raise more_partitions(sorted(grown))
        if self._owns_partitions:
            self._commit()  # a restore may take longer than a transaction may
            self._pause(self._engine.backlogged())
        elif self._open and not has_copartitioned_topics(self._engine.plan):  # else one side could be missing
            self._owns_partitions = True
        self._check_keyed_topics()
        self._slice_due_s = time.monotonic() + _RESTORE_SLICE_S
        asked = [TopicPartition(topic, partition) for topic, partition in new]
        known = self._consumer.committed(asked, _REQUEST_TIMEOUT_S)
        times = {place: self._ids.times(place[0], each.metadata or "") for place, each in zip(new, known, strict=True)}
        offsets = {place: each.offset for place, each in zip(new, known, strict=True)}
        # A fetch that waits at the end of one changelog delays the next one's.
        self._restorer = StateRestorer(BulkReader(self._connection, max_wait_ms=10), self._poll_while_restoring)
        try:
            with closing(self._restorer):
                self._restore(self._restorer, times, offsets)
            self._restorer.log_result()
        except RestoreInterrupted:
            return
        finally:
            self._restorer = None
        self._owns_partitions = True
        logger.info("assigned %d partitions of %d topics", len(self._open), len({topic for topic, _ in self._open}))

    def _check_kept(self) -> None:
        """A member can miss a whole generation, in which another one has advanced the partitions that it kept."""
        for each in self._consumer.committed([TopicPartition(*place) for place in self._open], _REQUEST_TIMEOUT_S):
            if each.offset != self._stored_offsets[each.topic, each.partition]:
                raise KafkaError(ErrorCode.ILLEGAL_GENERATION, f"another member has read {each.topic} meanwhile")

    def _check_keyed_topics(self) -> None:
        """Raises KeysMoved, also if this process has only new partitions, which have no committed offsets."""
        if firsts := [TopicPartition(topic, 0) for topic in self._ids.keyed]:
            for each in self._consumer.committed(firsts, _REQUEST_TIMEOUT_S):
                self._ids.times(each.topic, each.metadata or "")

    def _restore(self, restorer: StateRestorer, times: dict[Partition, str], committed: dict[Partition, int]) -> None:
        """Open partitions one after the other. Raises RestoreInterrupted; those that are complete stay open."""
        logs = {place: [(log, place[1]) for log in self._engine.logs(place[0])] for place in committed}
        state = restorer.changelogs(
            {log for each in logs.values() for log in each}, self._snapshots, self._engine.shape
        )
        first = self._reader.offsets(committed, EARLIEST)
        for place, offset in committed.items():
            self._engine.open(*place, times[place], {log[0]: state[log] for log in logs[place]})
            self._waiting[place] = first[place] if offset == OFFSET_INVALID else offset
            if self._engine.is_replayed(place[0]):
                self._waiting[place] = state[place].end
            self._stored_offsets[place] = offset
            self._open.add(place)

    def _poll_while_restoring(self) -> None:
        self._consumer.poll(0)
        if self._stopping.is_requested or self._assigned is not None or self._is_revoked or self._is_lost:
            raise RestoreInterrupted
        if self._owns_partitions and self._open and time.monotonic() >= self._slice_due_s:
            self._work_between_batches()

    def _work_between_batches(self) -> None:
        """Let the open tasks work during a restore. No snapshot is taken, because some state is incomplete."""
        due = time.monotonic() + self._commit_interval_s
        self._read()
        while self._fed and time.monotonic() < due:
            self._read()
        self._commit()
        self._pause(self._engine.backlogged())
        self._slice_due_s = time.monotonic() + _RESTORE_SLICE_S

    def _end(self, *, clean: bool) -> None:
        self._engine.clock.user_loop.cancel()
        self._reader.close()
        self._barrier.close()
        self._global_tables.close()
        self._end_span(sys.exc_info()[1])
        try:
            if self._in_transaction:
                self._producer.abort_transaction(_REQUEST_TIMEOUT_S if clean else 1.0)
        except KafkaException as error:
            logger.debug("the last transaction was not aborted: %s", error)
        self._owns_partitions = False  # do not commit when closing revokes the partitions
        self._is_closing = True
        self._consumer.close()
        with suppress(KafkaException):
            self._producer.poll(0)  # the reports of rejected records


def _offset_callback(written: OffsetCallback, refusals: RejectedRecords) -> Callable[[Any, Message], None]:
    """A delivery callback that passes the offset to `written`."""

    def delivered(error: Any, message: Message) -> None:
        refusals.delivered(error, message)
        if error is None:
            written(message.offset() or 0)

    return delivered

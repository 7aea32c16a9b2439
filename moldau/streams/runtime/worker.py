"""The stream worker: runs a stream program, and reconnects after errors, until it is asked to stop.

A session is one uninterrupted run against the cluster. A cluster error ends the session: its transaction is aborted,
and a new session resumes from the last commit.
"""

from __future__ import annotations

import gc
import logging
import time
from collections.abc import Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import cached_property, partial
from threading import Event

from confluent_kafka import KafkaException

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.diagnostics.permission_check import TOPIC, RequiredAcl, require_permissions
from moldau.client.diagnostics.tenant_limits import with_limit_note
from moldau.client.errors import TlsFailed, Unreachable
from moldau.client.pipeline.model import PipelineError
from moldau.client.producer.batch_limit import batch_settings, max_message_bytes
from moldau.core.base.backoff import Backoff
from moldau.core.base.errors import ErrorCode, KafkaError, MoldauError
from moldau.serialization.copy_origin import OriginMarker
from moldau.streams.dsl.plan import ExecutionPlan
from moldau.streams.dsl.topology import LateNode
from moldau.streams.engine.engine import Partition, StreamEngine
from moldau.streams.errors import MissingSourceTopic, WriteFailed
from moldau.streams.execution.error_handling import LATE
from moldau.streams.execution.recent_drops import RecentDrops, missed_remedy
from moldau.streams.execution.stream_time import EngineClock
from moldau.streams.execution.user_loop import UserLoop
from moldau.streams.execution.work_budget import WorkBudget
from moldau.streams.runtime.acls import required_acls
from moldau.streams.runtime.assignors import TaskAssignor, checked_strategy
from moldau.streams.runtime.changelog_configs import warn_of_unfit_configs
from moldau.streams.runtime.edits.edit_guard import EditGuard, EditPolicy
from moldau.streams.runtime.edits.manifest_topic import ManifestTopic
from moldau.streams.runtime.edits.promotions import require_writable, store_idle_digest
from moldau.streams.runtime.internal_topics import delete_retention_ms, prepare_topics, require_inputs, topic_ids
from moldau.streams.runtime.output_partitions import OutputPartitionWatch, has_moved_rows
from moldau.streams.runtime.output_retention import RetentionWatch
from moldau.streams.runtime.output_topics import prepare_outputs
from moldau.streams.runtime.process_identity import ProcessIdentity
from moldau.streams.runtime.session import WorkerSession
from moldau.streams.runtime.start_offsets import FirstStart
from moldau.streams.runtime.view_declarations import publish_views
from moldau.streams.runtime.worker_context import WorkerContext
from moldau.streams.runtime.writing.oversized_records import OversizedRecords
from moldau.streams.state.memory_budget import MemoryBudget
from moldau.streams.state.size_limit import SizeLimit
from moldau.streams.state.state_dir import remove_abandoned_spills
from moldau.worker.failures import reported_error
from moldau.worker.shutdown import ShutdownFlag

logger = logging.getLogger("moldau.streams")

_FIRST_WAIT_S = 0.2
_LONGEST_WAIT_S = 10.0
_DIAGNOSIS_S = 2.0  # the timeout of diagnostic requests; short, because they delay the next attempt
_MISSING_INPUT_S = 1.0  # the interval between checks for an input topic that does not exist yet
# After `_IDLE_S` without work, a worker stores a hash of its offsets (see `promotions`). The second constant is the
# minimum time between two such writes.
_IDLE_S = 10.0
_IDLE_DIGEST_INTERVAL_S = 60.0
_ONCE_TRIES = 7  # consecutive failures (about 12 seconds) before a `once` run gives up


class StreamWorker(WorkerContext):
    """Runs a stream program until a stop is requested. Raises the errors that retrying cannot fix."""

    def __init__(
        self,
        plan: ExecutionPlan,
        connection: Connection,
        stopping: ShutdownFlag,
        *,
        once: bool = False,
        edits: EditPolicy | None = None,
    ) -> None:
        """With `once`, the worker stops at the end of its input. Raise ConfigError for invalid settings."""
        super().__init__(plan, connection, stopping, once=once)
        self._strategy = checked_strategy(self.connection.settings, is_consistent=self.options.is_consistent)
        self._first_start = FirstStart(plan, self.connection, self.options.start_position)
        self._retention = RetentionWatch(
            lambda topic: self._quick_admin.topic_configs(topic), plan.internal_topics, plan.dead_letters
        )
        self.edits = EditGuard(self, edits or EditPolicy())
        self._output_partitions = OutputPartitionWatch(
            self.edits.table_outputs,
            self._poll_partition_counts,
            partial(has_moved_rows, replace(self.connection, timeout_s=_DIAGNOSIS_S)),
        )
        self.delayed = Event()  # set if the start takes long, because an input is missing or state is rebuilt
        self.is_child = False  # true in a child of `--processes`, whose parent has already connected
        # With `once`, no warning is needed, because the final summary reports late records.
        self._warns_of_late = not once and not any(isinstance(step.what, LateNode) for step in plan.steps)
        self._digest_due_s = 0.0
        self._budget = WorkBudget()
        self._user_loop = UserLoop(plan.lifespans)
        self.engine: StreamEngine | None = None  # the current engine, which queries read
        self.session: WorkerSession | None = None
        self.recent_drops = RecentDrops()
        self.retried_error: PipelineError | None = None  # the last session's error; cleared by the next commit

    @property
    def member(self) -> str:
        """This process's group member id, or empty."""
        return "" if self.session is None else self.session.group.member

    @property
    def problem(self) -> PipelineError | None:
        """The reason why the program makes no progress, or None if none is known."""
        waiting = self.registry.problem or (self.session and self.session.problem)
        return reported_error(waiting) if waiting else self.retried_error

    def purgeable_offsets(self) -> dict[Partition, int]:
        """Return the committed offsets of the repartition topics. Earlier records are never read again."""
        engine = self.engine
        session = self.session
        if engine is None or session is None:
            return {}
        committed = session.committed
        return {place: committed[place] for place in engine.repartition_partitions() if place in committed}

    def run(self) -> None:
        """Run the program until a stop is requested.

        Errors that a retry cannot fix are raised, such as TaskFailed, StateMismatch, MissingSourceTopic, LoginFailed
        and CorruptData. With `once`, a lasting outage is raised too.
        """
        for note in () if self.is_child else filter(None, map(self.plan.time_note, self.plan.steps)):
            logger.info("%s", note)
        # All sessions share one transactional id, so that a new session immediately aborts the previous session's open
        # transaction.
        with closing(ProcessIdentity(self.plan.app, self.directory)) as identity:
            require_permissions(self.connection, required_acls(self.plan, identity.transactional_id))
            with closing(self.registry), closing(self._user_loop), self.edits.explaining():
                self.registry.register()
                self._user_loop.start(lambda: self.stopping.is_requested)
                try:
                    self._run(identity)
                finally:
                    self._close_stores()

    def _close_stores(self) -> None:
        """Close the state stores, and remove abandoned spill files.

        Do not call this when a session ends. While the cluster is unreachable, queries still read the last commit from
        these stores.
        """
        if self.engine is not None:
            self.engine.memory.close()
        remove_abandoned_spills(self.directory)

    @cached_property
    def _quick_admin(self) -> Admin:
        return Admin(replace(self.connection, timeout_s=_DIAGNOSIS_S))

    def _poll_partition_counts(self, topics: Sequence[str]) -> dict[str, int]:
        return {topic.name: len(topic.partitions) for topic in self._quick_admin.poll_topics(topics)}

    def _await_inputs(self, cluster: Admin) -> bool:
        """Wait until all input topics exist, and commit the start offsets. Return False after a stop request."""
        logged = ""
        while not self.stopping.is_requested:
            try:
                require_inputs(cluster, self.plan)
                prepare_outputs(cluster, self.plan, warns=self.session is None)
                problem = ""
            except MissingSourceTopic as error:
                # Do not wait if `once` is set, or if the topic was deleted after the program started.
                if self.once or self.session is not None:
                    raise
                problem = f"waiting for an input: {error}"
            # Commit the start offsets even while an input is missing, so that records written during the wait are not
            # skipped.
            self._first_start.commit(cluster)
            if problem != logged:
                logger.warning("%s", problem or "all input topics exist now")
                logged = problem
                self.retried_error = reported_error(problem) if problem else None
            if not problem:
                return True
            self.delayed.set()
            self.stopping.wait(_MISSING_INPUT_S)
        return False

    def _missing_output(self, written: list[str]) -> str:
        """Return a message if one of the written topics does not exist, or else "".

        A write to a missing topic shows up only as a transaction timeout.
        """
        with suppress(KafkaException, MoldauError):
            for topic in written:
                if not self._quick_admin.has_topic(topic):
                    return f"topic {topic} does not exist, and the cluster does not auto-create it"
        return ""

    def _new_session(self, cluster: Admin, identity: ProcessIdentity) -> tuple[WorkerSession, StreamEngine]:
        """Prepare the topics, close the old stores, and create a new session and engine.

        Counters carry over from the previous session.
        """
        size_limit = SizeLimit.from_settings(self.connection.settings)
        partitions = prepare_topics(cluster, self.plan, message_bytes=size_limit.message_bytes)
        ManifestTopic(self.plan.app, self.connection, cluster).pin_columns(self.plan.unpinned_columns)
        self.plan.unpinned_columns = {}
        publish_views(self.connection, cluster, self.plan.app, self.plan.views, self.plan.outputs)
        self.origins.declare(self.plan.written_topics)
        if self.session is None:
            warn_of_unfit_configs(cluster, self.plan.compacted_topics)
        self.snapshots.tombstones_ms = partial(delete_retention_ms, cluster)
        ids = topic_ids(cluster, self.plan)
        self.registry.begin_session(ids)
        targets = self.plan.written_topics
        self.refusals.use_batch_settings(batch_settings(cluster, targets, self.refusals.size_limited_topics))
        self.refusals.oversized = OversizedRecords(
            self.refusals.size_limited_topics,
            lambda topic: max_message_bytes(self._quick_admin, topic),
            self.connection.settings,
        )
        inputs = {topic: partitions[topic] for topic in self.plan.inputs}
        assignor = TaskAssignor(self._strategy, inputs, has_sole_worker=self.options.is_consistent)
        session = WorkerSession(self, identity, assignor)
        session.writer.before_write = self.origins.before_write
        session.forced_epoch = self.edits.forced_epoch
        session.group.confirm_state = partial(self.edits.joined, identity.transactional_id)
        if self.session is not None:
            session.inherit(self.session)
        self.session = session
        self._close_stores()
        memory = MemoryBudget(self.options.memory_bytes, self.directory)
        clock = EngineClock(once=self.once, budget=self._budget, user_loop=self._user_loop, size_limit=size_limit)
        clock.finished_snapshots = self.incomplete.finished_snapshots
        clock.is_replaced = self.incomplete.is_replaced
        if self.tracer is not None:
            clock.trace_with(self.tracer, self.plan.app, self.options.traced_records)
        engine = StreamEngine(self.plan, partitions, session.writer.write, clock, ids, self.registry.formats, memory)
        engine.write_many = session.writer.write_many
        engine.write_rows = session.writer.write_rows
        engine.write_changes = session.writer.write_changes
        engine.outputs.limit_bytes = self.options.step_output_bytes
        engine.dead_letter_time = self.options.dead_letter_time
        engine.origins = OriginMarker(self.connection, ids)
        engine.fed.update(session.fed)
        engine.dropped.update(session.dropped)
        engine.recent_drops = self.recent_drops
        self.engine = engine
        return session, engine

    def _warn_of_late(self, count: int) -> None:
        if count and self._warns_of_late:
            self._warns_of_late = False
            logger.warning(
                "%s drops late records (%d so far), because their results were final; %s. This is logged only once",
                self.plan.app,
                count,
                missed_remedy(LATE, self.options),
            )

    def _store_idle_digest(self) -> None:
        """Store a hash of the idle program's offsets. After a failover, it shows whether the mirror was complete."""
        self._digest_due_s = time.monotonic() + _IDLE_DIGEST_INTERVAL_S
        store_idle_digest(replace(self.connection, timeout_s=_DIAGNOSIS_S), self._quick_admin, self.plan)

    def _has_connected(self) -> bool:
        """Return whether the program has ever reached the cluster with its settings."""
        return self.session is not None or self.delayed.is_set() or self.is_child

    def _run(self, identity: ProcessIdentity) -> None:
        """Run one session after another, and retry with a backoff after errors of the cluster."""
        backoff = Backoff(_FIRST_WAIT_S, _LONGEST_WAIT_S)

        def committed(session: WorkerSession) -> None:
            backoff.succeeded()
            # Clear the error only once the session has committed work, or has found that there is none. An earlier,
            # empty commit does not prove that the error is gone.
            if session.has_run:
                self.retried_error = None
            self._retention.check(session.writer.take_timestamps(), time.time_ns() // 1_000_000)
            self._warn_of_late(session.dropped.get(LATE, 0))
            self.origins.refresh()
            self._output_partitions.check(time.monotonic())
            if time.monotonic() >= max(self._digest_due_s, session.activity.busy_s + _IDLE_S):
                self._store_idle_digest()

        while not self.stopping.is_requested:
            if self.session is not None:
                # The clients of earlier sessions are in reference cycles, and keep their connections until they are
                # collected. A program that only retries allocates too little to trigger that.
                gc.collect()
            news = self.refusals.findings
            try:
                cluster = Admin(self.connection)
                require_writable(self.connection, self.plan)
                if not self._await_inputs(cluster):
                    break
                self.incomplete.check_start(cluster)
                if not self.edits.prepare(cluster, self._user_loop, self.delayed):
                    break
                self._output_partitions.check(time.monotonic())
                session, engine = self._new_session(cluster, identity)
                session.run(engine, committed)
                self.snapshots.take(engine.states, last=True)
                self._store_idle_digest()
            except (KafkaException, KafkaError, TlsFailed, Unreachable, WriteFailed) as error:
                if isinstance(error, TlsFailed) and not self._has_connected():
                    # TLS has never worked, so the settings are wrong. After a first success, TLS errors are retried.
                    raise
                self.timeout.failed()
                self.refusals.transaction_failed()
                if isinstance(error, KafkaException) and error.args[0].code() == ErrorCode.INVALID_TRANSACTION_TIMEOUT:
                    self.timeout.reset()  # the increased timeout exceeds the broker's maximum
                if self.refusals.findings > news:
                    logger.info("the broker rejected a record; repeating the transaction to find it")
                    continue
                written = [] if self.session is None else sorted(self.session.writer.counts)
                # Stop if a write permission is missing. A denied write looks like any failed delivery, but a retry
                # cannot fix it.
                if written:
                    require_permissions(self.connection, [RequiredAcl("write", TOPIC, topic) for topic in written])
                wait_s = backoff.failed()
                gives_up = self.once and backoff.tries == _ONCE_TRIES
                if gives_up and not isinstance(error, WriteFailed):
                    raise
                text = error.args[0].str() if isinstance(error, KafkaException) else str(error)
                missing = self._missing_output(written)
                text = with_limit_note(self.connection, f"{missing} ({text})" if missing else text)
                if gives_up:  # WriteFailed is internal, and would be reported as a bug.
                    raise MoldauError(text) from error
                self.retried_error = reported_error(f"{text}; trying again")
                logger.warning("%s; trying again in %.1f s", text, wait_s)
                self.stopping.wait(wait_s)
        if self.tracer is not None:
            self.tracer.close()

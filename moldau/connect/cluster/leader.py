"""Does the work of the cluster's leader: divides connectors into tasks, fences old tasks (KIP-618), and assigns tasks.

    new configuration -> divide -> task and commit records -> old tasks stop -> fence -> tasks-fencing record -> start

Each step depends only on what the config topic holds. The next leader therefore continues where the previous leader
stopped. It is also harmless if two workers both believe that they lead.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial

from moldau.connect.cluster.assignment import assign
from moldau.connect.cluster.config_state import (
    ConfigState,
    StoredConnector,
    TopicRecord,
    assignment_record,
    division_records,
    fencing_record,
)
from moldau.connect.cluster.config_store import Decision
from moldau.connect.cluster.context import ClusterContext
from moldau.connect.cluster.status_state import Status, StatusDetails, connector_key, task_key, topic_key
from moldau.connect.runtime.config import validate_config
from moldau.connect.runtime.source.division import divide, fence_tasks
from moldau.connect.runtime.tasks import TaskState, summary, trace_of
from moldau.connect.settings import BadSettings
from moldau.core.base.backoff import Backoff

logger = logging.getLogger("moldau.connect")

_RELEASE_CHECK_S = 0.02
_RELEASE_MARGIN_S = 5.0  # extra time for a worker to notice a change and report that its tasks have stopped
_ASSIGN_RETRY_S = 0.2, 2.0


@dataclass
class _Job:
    """The state of a recurring piece of the leader's work, which runs on its own thread because it may block."""

    backoff: Backoff
    version: object = None  # the version of the connector that the job is for
    due_s: float = 0.0
    is_running: bool = False
    trace: str = ""
    failure: str = ""


class Leader:
    """Does the leader's work while this worker is the cluster's oldest: creates, fences and assigns tasks.

    Only one thread may call `update`, which never blocks.
    """

    def __init__(self, context: ClusterContext) -> None:
        self._context = context
        self._membership = context.membership
        self._jobs: dict[str, _Job] = {}  # by connector
        self._assigning = _Job(Backoff(*_ASSIGN_RETRY_S))

    def update(self, *, is_closing: bool) -> None:
        """Start the background jobs that are due: one per connector, and one that assigns tasks."""
        if is_closing or not self._membership.leads:
            self._jobs.clear()
            return
        state = self._context.configs.state
        settings = self._context.settings
        connectors = dict(state.connectors)
        names = connectors.keys() | {name for name, count in dict(state.fencing_counts).items() if count}
        self._jobs = {name: job for name, job in self._jobs.items() if name in names}
        for name in names:
            stored = connectors.get(name)
            version = stored and (stored.config_offset, stored.state, stored.restart_offset)
            if name not in self._jobs or self._jobs[name].version != version:
                # Start a new job, because the previous job may be blocked on a source that is no longer configured.
                self._jobs[name] = _Job(Backoff(settings.restart_ms / 1000, settings.restart_max_ms / 1000), version)
            job = self._jobs[name]
            if not job.is_running and not job.failure and stored is not None and _is_unfinished(stored):
                job.due_s = 0.0
            self._run_if_due(job, name, stored, partial(self._settle, name))
        if assign(state.tasks(), self._membership.members, state.assignment) != state.assignment:
            self._run_if_due(self._assigning, "the assignment of tasks", None, self._assign)

    def statuses(self) -> dict[str, Status]:
        """Return the status of each connector, by its key in the status topic."""
        statuses = {}
        for name, stored in dict(self._context.configs.state.connectors).items():
            job = self._jobs.get(name)
            if job is not None and job.version == (stored.config_offset, stored.state, stored.restart_offset):
                details = StatusDetails(self._membership.name, stored.config_offset, failure=job.failure)
                state = TaskState.FAILED if job.failure else stored.state
                statuses[connector_key(name)] = self._context.status(state, job.trace, details)
        return statuses

    def obsolete_statuses(self) -> Iterator[TopicRecord]:
        """Yield tombstones for the statuses of connectors and tasks that no longer exist.

        Another cluster may share the status topic, and its statuses are left alone.
        """
        if not self._membership.leads:
            return
        statuses = self._context.statuses.state
        members = self._membership.members
        connectors = self._context.configs.state.connectors

        def is_foreign(status: Status | None) -> bool:
            return status is not None and self._membership.is_of_another_cluster(status.moldau.member)

        for task, status in statuses.tasks():
            stored = connectors.get(task.connector)
            is_gone = stored is None or task.number >= stored.task_count
            if is_gone and not status.is_held(members) and not is_foreign(status):
                yield task_key(task), None
        for name in statuses.connectors():
            latest = statuses.latest(connector_key(name))
            is_gone = name not in connectors and statuses.file_owner(name, members) is None
            if is_gone and latest is not None and not is_foreign(latest):
                yield connector_key(name), None
        for name in statuses.connectors_with_topics():
            if name not in connectors and not is_foreign(statuses.latest(connector_key(name))):
                yield from ((topic_key(name, topic), None) for topic in statuses.topics(name))

    def _run_if_due(
        self, job: _Job, name: str, stored: StoredConnector | None, work: Callable[[], float | None]
    ) -> None:
        """Run `work` on a new thread if the job is due and is not already running.

        `work` returns the seconds until its next run, or None if there is none. A failure is retried with backoff.
        """

        def run() -> None:
            try:
                wait_s = work()
                job.trace = job.failure = ""
                job.backoff.succeeded()
            except (Exception, SystemExit) as error:  # noqa: BLE001 - a connector may raise anything
                context = self._context
                wait_s = job.backoff.failed()
                redactor = context.settings.redactor(stored.given if stored else {}, context.connection.settings)
                redact = redactor.without_known if isinstance(error, BadSettings) else redactor
                job.trace, job.failure = redact(trace_of(error)), type(error).__name__
                if self._membership.leads:
                    logger.warning("%s failed: %s; retrying in %.1f s", name, redact(summary(error)), wait_s)
            job.due_s = math.inf if wait_s is None else time.monotonic() + wait_s
            job.is_running = False
            self._context.changed.set()

        if not job.is_running and time.monotonic() >= job.due_s:
            job.is_running = True
            threading.Thread(target=run, name=f"lead-{name}", daemon=True).start()

    def _write(self, decide: Decision, connector: str = "") -> None:
        self._context.store.write(decide, connector, as_leader=True)

    def _assign(self) -> float:
        """Write a new task assignment if it differs from the stored one. Return 0, the delay before the next run."""

        def decide(state: ConfigState) -> list[TopicRecord]:
            new = assign(state.tasks(), self._membership.members, state.assignment)
            return [] if new == state.assignment else [assignment_record(new, self._context.settings.group)]

        self._write(decide)
        return 0.0

    def _settle(self, name: str) -> float | None:
        """Divide a connector's work and fence its old tasks. Return the seconds until the next run, or None."""
        stored = self._context.configs.state.connectors.get(name)
        if stored is None:
            self._fence_deleted(name)
            return None
        try:
            return None if stored.state is TaskState.STOPPED else self._divide(stored)
        finally:
            self._fence(name)

    def _divide(self, stored: StoredConnector) -> float | None:
        """Divide the connector's work among tasks and store any change.

        Return the seconds until the next run, or None.
        """
        context = self._context
        config = validate_config(stored.given, context.settings)
        if stored.state is TaskState.PAUSED and stored.shares is not None:
            return None
        division = divide(config, context.settings, context.connection)

        def decide(state: ConfigState) -> list[TopicRecord]:
            current = state.connectors.get(stored.name)
            if current is None or current.state is TaskState.STOPPED:
                return []
            is_current = (current.config_offset, current.commit_offset) == (stored.config_offset, stored.commit_offset)
            return division_records(stored.name, division.shares) if is_current else []

        if division.shares != stored.shares:
            self._write(decide, stored.name)
        return division.interval_s

    def _fence(self, name: str) -> None:
        """Fence the connector's old tasks, then write the record that lets its new tasks start."""
        context = self._context
        stored = context.configs.state.connectors.get(name)
        if stored is None or stored.is_fenced:
            return
        self._await_release(name, stored.commit_offset)
        try:
            config = validate_config(stored.given, context.settings)
            connection = context.connection.with_settings(config.client) if config.is_source else None
        except BadSettings:
            connection = context.connection

        def is_pending(state: ConfigState) -> bool:
            current = state.connectors.get(name)
            return current is not None and current.commit_offset == stored.commit_offset and not current.is_fenced

        if connection is not None and is_pending(context.configs.read_to_end()):
            fence_tasks(name, context.settings, connection, context.configs.state.fencing_counts.get(name, 0))
        self._write(lambda state: [fencing_record(name, stored.task_count)] if is_pending(state) else [], name)

    def _fence_deleted(self, name: str) -> None:
        """Fence the tasks of a deleted connector, so that a frozen worker cannot write when it wakes up."""
        context = self._context
        self._await_release(name, 1 << 63)
        is_file = context.statuses.state.file_owner(name, self._membership.members) is not None
        if name not in context.configs.read_to_end().connectors and not is_file:
            fence_tasks(name, context.settings, context.connection, context.configs.state.fencing_counts.get(name, 0))
        self._write(lambda state: [] if name in state.connectors else [fencing_record(name, 0)], name)

    def _await_release(self, name: str, commit_offset: int) -> None:
        """Wait, up to a deadline, until the connector's old tasks have stopped.

        `commit_offset` is the offset of the new task configuration in the config topic. Waiting lets the old tasks
        commit their work before they are fenced. That avoids duplicates when transactions are off.
        """
        deadline = time.monotonic() + self._context.settings.stop_ms / 1000 + _RELEASE_MARGIN_S
        self._context.statuses.read_to_end()
        while self._context.has_old_tasks(name, commit_offset) and time.monotonic() < deadline:
            time.sleep(_RELEASE_CHECK_S)


def _is_unfinished(stored: StoredConnector) -> bool:
    """Return whether the leader still has to fence the connector's old tasks or divide its work."""
    return not stored.is_fenced or (stored.shares is None and stored.state is not TaskState.STOPPED)

"""Reads and changes a cluster's connectors for the REST API. These modules make up the cluster:

    membership       the group says which workers are alive; the oldest one leads
    config_store     any worker changes the config topic, by compare and set
    leader           divides work, fences earlier tasks, and writes the assignment to the config topic
    assigned_tasks   each worker runs what is assigned to it
    status_writer    each worker reports its tasks in the status topic

Workers never talk to each other. A request first reads the topics to their ends, so it sees every change that any
worker has confirmed.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache

from moldau.client.config import Connection
from moldau.client.connect_rest import SnapshotStatus
from moldau.connect.cluster import config_state
from moldau.connect.cluster.config_state import ConfigState, StoredConnector, TaskId, TopicRecord
from moldau.connect.cluster.context import ClusterContext
from moldau.connect.cluster.member import ClusterMember
from moldau.connect.cluster.membership import worker_of
from moldau.connect.cluster.status_state import StatusState, connector_key, task_key, topic_key
from moldau.connect.connector import Connector
from moldau.connect.runtime.config import ConnectorConfig, validate_config
from moldau.connect.runtime.offsets import offset_admin
from moldau.connect.runtime.offsets.offset_admin import ConnectorOffsetChange
from moldau.connect.runtime.offsets.repair import RepairMode, repair
from moldau.connect.runtime.tasks import TaskState, WorkerTask
from moldau.connect.runtime.views import (
    ConnectorExists,
    ConnectorView,
    StorageUnavailable,
    TaskView,
    UnknownConnector,
    connector_class,
    given_passwords,
    not_stopped,
    task_view,
)
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.errors import MoldauError

_SETTLE_CHECK_S = 0.05
_SETTLE_MARGIN_S = 10.0  # added to the tasks' stop timeout when waiting for them


class ClusterHerder:
    """Manages the connectors of a cluster on behalf of the REST API. Thread-safe.

    Methods that read or write the topics may raise StorageUnavailable. Methods that change an existing connector may
    raise UnknownConnector.
    """

    def __init__(
        self, settings: WorkerSettings, connection: Connection, worker_id: str, files: Callable[[], Collection[str]]
    ) -> None:
        self._context = ClusterContext(settings, connection, worker_id)
        self.member = ClusterMember(self._context, files)
        self._settings = settings
        self._membership = self._context.membership
        self._write = self._context.store.write

    @property
    def problem(self) -> str:
        """The reason why this worker cannot run tasks now, or "" if it can."""
        if not self._membership.is_member:
            return f"this worker is not in group {self._settings.group}: {self._membership.problem}"
        return self._context.config_topic_problem

    @property
    def workers(self) -> int:
        return len(self._membership.members) if self._membership.is_member else 0

    def local_tasks(self) -> list[tuple[str, WorkerTask]]:
        return [(task_id.connector, task) for task_id, task in self.member.tasks.running.items()]

    def views(self) -> dict[str, ConnectorView]:
        state, statuses = self._read()
        return {name: self._view(stored, state, statuses) for name, stored in dict(state.connectors).items()}

    def view(self, name: str) -> ConnectorView | None:
        state, statuses = self._read()
        stored = state.connectors.get(name)
        return None if stored is None else self._view(stored, state, statuses)

    def add(self, given: Mapping[str, str], state: TaskState = TaskState.RUNNING) -> None:
        """Create a connector. Raise BadSettings if it is invalid, or ConnectorExists if its name is taken."""
        name = self._validated_name(given)

        def decide(now: ConfigState) -> list[TopicRecord]:
            if name in now.connectors:
                raise ConnectorExists(f"Connector {name} already exists")
            return self._creation(name, given, state)

        self._write(decide, name)

    def change(self, given: Mapping[str, str]) -> bool:
        """Update or create a connector, and return whether it is new. May raise BadSettings or ConnectorExists."""
        name = self._validated_name(given)
        is_new = False

        def decide(now: ConfigState) -> list[TopicRecord]:
            nonlocal is_new
            is_new = name not in now.connectors
            if is_new:
                return self._creation(name, given, TaskState.RUNNING)
            return [self._connector_record(name, given)]

        self._write(decide, name)
        return is_new

    def delete(self, name: str) -> None:
        self._write_for(name, lambda _: config_state.deletion_records(name))

    def set_state(self, name: str, state: TaskState) -> None:
        no_tasks = config_state.division_records(name, []) if state is TaskState.STOPPED else []
        records = [config_state.target_record(name, state), *no_tasks]
        self._write_for(name, lambda stored: [] if stored.state is state else records)

    def restart(self, name: str, *, tasks: bool, only_failed: bool) -> None:
        self._write_for(name, lambda _: [config_state.restart_record(name, tasks=tasks, only_failed=only_failed)])

    def restart_task(self, name: str, index: int) -> None:
        record = config_state.restart_record(name, tasks=False, only_failed=False, number=index)
        self._write_for(name, lambda _: [record])

    def change_offsets(self, name: str, changes: list[ConnectorOffsetChange] | None) -> None:
        """Alter the offsets of a stopped connector, or reset them if `changes` is None.

        First wait until its tasks have ended or are fenced. Raise ConfigError if the change is not possible.
        """
        offset_admin.alter_offsets(self._stopped_config(name), self._settings, self._context.connection, changes)

    def repair(self, name: str, mode: RepairMode) -> str:
        """Repair a stopped connector whose topics have lost records.

        Return a description of what the connector does next.
        """
        return repair(self._stopped_config(name), self._settings, self._context.connection, mode)

    def request_snapshot(self, name: str, request: SnapshotStatus) -> None:
        """Write a request for a snapshot to the config topic, where the worker of the connector's task reads it."""
        self._write_for(name, lambda _: [config_state.snapshot_record(name, request)])

    def _stopped_config(self, name: str) -> ConnectorConfig:
        """Return a stopped connector's configuration, once its tasks have ended or are fenced."""
        deadline = time.monotonic() + self._settings.stop_ms / 1000 + _SETTLE_MARGIN_S
        while True:
            stored = _existing(self._read()[0], name)
            if stored.state is not TaskState.STOPPED:
                raise not_stopped(name)
            if stored.is_fenced:
                break
            if time.monotonic() > deadline:
                raise StorageUnavailable(f"the tasks of {name} have not stopped yet; try again in a moment")
            time.sleep(_SETTLE_CHECK_S)
        return validate_config(stored.given, self._settings)

    def forget_topics(self, name: str) -> None:
        """Reset the connector's list of active topics."""
        topics = self._read()[1].topics(name)
        self.member.writer.send_and_wait((topic_key(name, topic), None) for topic in topics)

    def set_level(self, logger: str, level: str) -> None:
        """Set a log level on all workers."""
        self._write(lambda _: [config_state.level_record(logger, level)])
        self.member.apply_levels()

    def read_levels(self) -> None:
        """Apply the log levels that were set through other workers.

        A worker that cannot reach the cluster keeps the levels that it already knows.
        """
        if self._membership.is_member:
            with suppress(StorageUnavailable):
                self._read()
        self.member.apply_levels()

    def _validated_name(self, given: Mapping[str, str]) -> str:
        """Validate a connector's settings and return its name.

        Also refresh the state from the status topic. Connectors that a worker runs from a local file appear there, and
        their names cannot be reused.
        """
        name = validate_config(given, self._settings).name
        self._read()
        return name

    def _creation(self, name: str, given: Mapping[str, str], state: TaskState) -> list[TopicRecord]:
        """Return the records that create a connector. Raise ConnectorExists if a worker runs it from a file."""
        owner = self._context.statuses.state.file_owner(name, self._membership.members)
        if owner is not None:
            raise ConnectorExists(f"Connector {name} already exists: worker {owner} runs it from a file")
        return [config_state.target_record(name, state), self._connector_record(name, given)]

    def _connector_record(self, name: str, given: Mapping[str, str]) -> TopicRecord:
        return config_state.connector_record(name, given, given_passwords(given, self._settings))

    def _write_for(self, name: str, decide: Callable[[StoredConnector], Sequence[TopicRecord]]) -> None:
        """Write the records that `decide` returns for a connector. Raise UnknownConnector if it is missing."""
        self._write(lambda state: decide(_existing(state, name)), name)

    def _read(self) -> tuple[ConfigState, StatusState]:
        """Read the config and status topics to their ends, and return both states."""
        if problem := self.problem:
            raise StorageUnavailable(problem)
        try:
            return self._context.configs.read_to_end(), self._context.statuses.read_to_end()
        except MoldauError as error:
            raise StorageUnavailable(f"the cluster's connectors cannot be read: {error}") from None

    def _view(self, stored: StoredConnector, state: ConfigState, statuses: StatusState) -> ConnectorView:
        """Combine a connector's configuration and statuses into a view for the REST API."""
        leader = self._membership.leader
        status = statuses.written_by(connector_key(stored.name), leader)
        is_current = status is not None and status.moldau.offset == stored.config_offset
        failed = status if is_current and status is not None and status.state is TaskState.FAILED else None
        return ConnectorView(
            name=stored.name,
            given=stored.given,
            kind=_connector_class(self._settings, stored.given.get("connector.class", ""), stored.config_offset),
            state=stored.state if failed is None else TaskState.FAILED,
            worker_id=worker_of(leader),
            tasks=[self._task(stored, number, state, statuses) for number in range(stored.tasks)],
            topics=statuses.topics(stored.name),
            trace="" if failed is None else failed.trace or "",
            failure="" if failed is None else failed.moldau.failure,
            stored_passwords=stored.passwords,
        )

    def _task(self, stored: StoredConnector, number: int, state: ConfigState, statuses: StatusState) -> TaskView:
        """Return the REST API's view of a task, based on the status that its assigned worker wrote."""
        task_id = TaskId(stored.name, number)
        owner = state.assignment.get(task_id, "")
        status = statuses.written_by(task_key(task_id), owner)
        members = self._membership.members
        if status is None or not status.is_held(members) or status.moldau.offset != stored.commit_offset:
            return TaskView(TaskState.UNASSIGNED, worker_of(owner))
        details = status.moldau
        if stored.must_restart(number, details.restart_offset, has_failed=status.state is TaskState.FAILED):
            return TaskView(TaskState.RESTARTING, status.worker_id)
        if status.state is TaskState.RESTARTING:  # the worker reports this state while the task starts
            return TaskView(TaskState.UNASSIGNED, status.worker_id)
        local = self.member.tasks.running.get(task_id) if owner == self._membership.name else None
        if local is not None and local.state is status.state:
            return task_view(local, status.worker_id)  # the local counters are newer than the stored status
        return TaskView(
            status.state,
            status.worker_id,
            status.trace or "",
            details.failure,
            details.records,
            details.skipped,
            details.errors,
            details.progress,
            details.snapshots,
        )


def _existing(state: ConfigState, name: str) -> StoredConnector:
    stored = state.connectors.get(name)
    if stored is None:
        raise UnknownConnector(f"Connector {name} not found")
    return stored


@lru_cache(maxsize=4096)
def _connector_class(settings: WorkerSettings, name: str, _config_offset: int) -> type[Connector] | None:
    """Look up a connector class, with a cache so that a failing import is not repeated for every request."""
    return connector_class(name, settings)

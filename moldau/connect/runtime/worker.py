"""Manages local connectors and their tasks. They run in this process, and are not distributed over a cluster.

Connectors from configuration files last as long as the process. They run on this worker even if it is in a cluster.
Connectors from the REST API are stored in a `ConnectorFile`. In a cluster, `moldau.connect.cluster` stores them
instead. Offsets are stored in topics.

A connector from a configuration file takes precedence over a stored connector of the same name. A stored connector that
is no longer valid is shown as FAILED, and the other connectors still run.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace

from moldau.client.config import Connection
from moldau.client.connect_rest import SnapshotStatus
from moldau.connect.runtime.active_topics import ActiveTopicsFile
from moldau.connect.runtime.config import ConnectorConfig, validate_config
from moldau.connect.runtime.connector_file import ConnectorFile, KeptConnector
from moldau.connect.runtime.offsets import offset_admin
from moldau.connect.runtime.offsets.offset_admin import ConnectorOffsetChange
from moldau.connect.runtime.offsets.repair import RepairMode, repair
from moldau.connect.runtime.source.division import Division, divide, divides, fence_tasks
from moldau.connect.runtime.task_control import TaskControl
from moldau.connect.runtime.tasks import TaskState, WorkerTask, summary
from moldau.connect.runtime.views import (
    ConnectorExists,
    ConnectorView,
    UnknownConnector,
    connector_class,
    given_passwords,
    not_stopped,
    task_view,
)
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.connect.settings import BadSettings
from moldau.connect.transforms.registry import chain_passwords

__all__ = ["ConnectWorker", "ConnectorExists", "UnknownConnector", "WorkerConnector"]

logger = logging.getLogger("moldau.connect")

_DIVISION_CHECK_S = 0.5  # how often the thread in `_keep_divided` checks whether it should end


@dataclass
class WorkerConnector:
    """A connector of this worker. `state` is its target state: RUNNING, PAUSED or STOPPED."""

    config: ConnectorConfig
    state: TaskState = TaskState.RUNNING
    tasks: list[WorkerTask] = field(default_factory=list)
    former_topics: set[str] = field(default_factory=set)  # the topics used by tasks that have ended
    division: Division | None = None  # how a source has divided its work; set once its tasks run
    is_kept: bool = False  # whether it is stored in the connector file

    @property
    def topics(self) -> set[str]:
        """The topics that the connector has used since the last reset."""
        return self.former_topics.union(*(task.topics for task in self.tasks))

    def forget_topics(self) -> None:
        self.former_topics.clear()
        for task in self.tasks:
            task.topics.clear()

    def view(self) -> ConnectorView:
        config = self.config
        tasks = [task_view(task) for task in self.tasks]
        passwords = chain_passwords(config.given)
        return ConnectorView(
            config.name,
            config.given,
            config.kind,
            self.state,
            worker_id="",
            tasks=tasks,
            topics=self.topics,
            stored_passwords=passwords,
        )


class ConnectWorker:
    """Creates, changes and runs the connectors of a single worker. Thread-safe: changes are serialized."""

    def __init__(
        self, settings: WorkerSettings, connection: Connection, *, once: bool = False, file: ConnectorFile | None = None
    ) -> None:
        self.settings = settings
        self.connection = connection
        self._once = once
        self._control = TaskControl(settings, connection, once=once)
        self._connectors: dict[str, WorkerConnector] = {}
        self._file = file
        self._topics_file = None if file is None else ActiveTopicsFile(file.path)
        self._storing_topics = threading.Lock()
        self._invalid: dict[str, ConnectorView] = {}  # stored connectors that cannot run, with their target states
        self._changing = threading.RLock()
        # Protects the lists of tasks while a connector's first task starts the other tasks. Using `_changing` for that
        # could deadlock.
        self._growing = threading.Lock()
        self._closed = False

    @property
    def connectors(self) -> dict[str, WorkerConnector]:
        return dict(self._connectors)

    def get(self, name: str) -> WorkerConnector:
        """Return the named connector, or raise UnknownConnector."""
        running = self._connectors.get(name)
        if running is None:
            raise UnknownConnector(f"Connector {name} not found")
        return running

    def views(self) -> dict[str, ConnectorView]:
        invalid = {name: _shown_invalid(view) for name, view in dict(self._invalid).items()}
        return {name: running.view() for name, running in self.connectors.items()} | invalid

    def view(self, name: str) -> ConnectorView | None:
        running = self._connectors.get(name)
        invalid = self._invalid.get(name)
        if running is not None:
            return running.view()
        return None if invalid is None else _shown_invalid(invalid)

    def storage_warning(self, name: str) -> str:
        """Return why a restart would undo a connector's last change, or "" if the change is saved."""
        return "" if self._file is None else self._file.warning(name)

    def local_tasks(self) -> list[tuple[str, WorkerTask]]:
        return [(name, task) for name, running in self.connectors.items() for task in running.tasks]

    def create(
        self, given: Mapping[str, str], state: TaskState = TaskState.RUNNING, *, keep: bool = False
    ) -> WorkerConnector:
        """Create and start a connector. With `keep`, also store it in the connector file.

        Raise BadSettings, ConnectorExists or StorageUnavailable on failure.
        """
        config = validate_config(given, self.settings)
        with self._changing:
            if config.name in self._connectors or config.name in self._invalid:
                raise ConnectorExists(f"Connector {config.name} already exists")
            if keep:
                self._keep(config.name, given, state)
            return self._run(WorkerConnector(config, state, is_kept=keep))

    def add(self, given: Mapping[str, str], state: TaskState = TaskState.RUNNING) -> None:
        self.create(given, state, keep=True)

    def restore(self) -> None:
        """Start the connectors that are stored in the connector file, skipping names that are already in use."""
        with self._changing:
            for name, kept in self._file.connectors.items() if self._file else ():
                if name in self._connectors:
                    logger.warning("%s runs with its file's settings; the version created over REST is ignored", name)
                else:
                    self._restore(name, {**kept.config, "name": name}, TaskState(kept.state), kept.passwords)

    def _restore(self, name: str, given: Mapping[str, str], state: TaskState, passwords: Collection[str]) -> None:
        """Start a stored connector, or list it as invalid if its settings no longer validate."""
        try:
            config = validate_config(given, self.settings)
        except (Exception, SystemExit) as error:  # noqa: BLE001 - a connector may raise anything
            redactor = self.settings.redactor(given, self.connection.settings)
            why = str(error) if isinstance(error, BadSettings) else redactor(summary(error))
            logger.warning("%s cannot start: %s", name, why)
            kind = connector_class(given.get("connector.class", ""), self.settings)
            self._invalid[name] = ConnectorView(
                name, given, kind, state, trace=why, failure=type(error).__name__, stored_passwords=passwords
            )
        else:
            self._run(WorkerConnector(config, state, is_kept=True))

    def _run(self, running: WorkerConnector) -> WorkerConnector:
        """Register a connector with this worker, and start its tasks."""
        if self._topics_file is not None:
            running.former_topics |= self._topics_file.of(running.config.name)
        self._connectors[running.config.name] = running
        self._invalid.pop(running.config.name, None)
        self._start(running)
        return running

    def _keep(self, name: str, given: Mapping[str, str], state: TaskState, passwords: Collection[str] = ()) -> None:
        """Store a connector in the connector file, if this worker has one."""
        if self._file is not None:
            names = list(passwords) or given_passwords(given, self.settings)
            self._file.set(name, KeptConnector(dict(given), state.value, names))

    def change(self, given: Mapping[str, str]) -> bool:
        """Update or create a connector, and return whether it is new. May raise BadSettings or StorageUnavailable."""
        config = validate_config(given, self.settings)
        with self._changing:
            if (invalid := self._invalid.get(config.name)) is not None:
                self._keep(config.name, given, invalid.state)
                self._run(WorkerConnector(config, invalid.state, is_kept=True))
                return False
            running = self._connectors.get(config.name)
            if running is None:
                self.add(given)
                return True
            if running.is_kept:
                self._keep(config.name, given, running.state)
            self._stop([running])
            running.config = config
            self._start(running)
        return False

    def delete(self, name: str) -> None:
        """Stop and remove a connector. May raise UnknownConnector or StorageUnavailable."""
        with self._changing:
            running = None if name in self._invalid else self.get(name)
            if self._file is not None and (name in self._file.connectors or self._file.warning(name)):
                self._file.set(name, None)
            self._stop([] if running is None else [running])
            self._connectors.pop(name, None)
            self._store_topics(deleted=name)
            self._invalid.pop(name, None)

    def set_state(self, name: str, state: TaskState) -> None:
        """Pause, resume or stop a connector. A paused connector keeps its tasks.

        May raise UnknownConnector or StorageUnavailable.
        """
        with self._changing:
            if (invalid := self._invalid.get(name)) is not None:
                self._keep(name, invalid.given, state, invalid.stored_passwords)
                self._restore(name, invalid.given, state, invalid.stored_passwords)
                return
            running = self.get(name)
            if running.is_kept:
                self._keep(name, running.config.given, state)
            running.state = state
            if state is TaskState.STOPPED:
                self._stop([running])
                return
            with self._growing:
                for task in running.tasks:
                    task.is_paused = state is TaskState.PAUSED
            if not running.tasks:
                self._start(running)

    def forget_topics(self, name: str) -> None:
        if (running := self._connectors.get(name)) is not None:
            running.forget_topics()
            self._store_topics()

    def _store_topics(self, deleted: str | None = None) -> None:
        """Save the active topics of each connector. `deleted` names a connector whose topics are forgotten."""
        if self._topics_file is not None:
            with self._storing_topics:
                topics = {name: running.topics for name, running in self.connectors.items()}
                self._topics_file.update(topics if deleted is None else {**topics, deleted: ()})

    def stop_sources(self) -> None:
        """Stop all source connectors, without saving them as STOPPED.

        Tell the sinks to write their buffered records.
        """
        with self._changing:
            sources = [running for running in self._connectors.values() if running.config.is_source]
            for source in sources:
                source.state = TaskState.STOPPED
            self._stop(sources)
            for connector in self._connectors.values():
                for task in connector.tasks:
                    task.is_draining = True

    def change_offsets(self, name: str, changes: list[ConnectorOffsetChange] | None) -> None:
        """Alter a stopped connector's offsets; None resets them. May raise UnknownConnector or ConfigError."""
        with self._changing:
            offset_admin.alter_offsets(self._stopped_config(name), self.settings, self.connection, changes)

    def repair(self, name: str, mode: RepairMode) -> str:
        """Repair a stopped connector whose topics have lost records, and return what it does next."""
        with self._changing:
            return repair(self._stopped_config(name), self.settings, self.connection, mode)

    def request_snapshot(self, name: str, request: SnapshotStatus) -> None:
        """Pass a request for a snapshot to a capture connector's task. May raise UnknownConnector."""
        with self._changing:
            for task in self.get(name).tasks[:1]:
                task.snapshot_inbox[request.id] = request

    def _stopped_config(self, name: str) -> ConnectorConfig:
        """Return a connector's configuration. Raise ConfigError if the connector is not stopped."""
        view = self._invalid.get(name) or self.get(name).view()
        if view.state is not TaskState.STOPPED or view.tasks:
            raise not_stopped(name)
        return validate_config(view.given, self.settings)

    def restart(self, name: str, *, tasks: bool, only_failed: bool) -> None:
        """Restart a connector, or raise UnknownConnector. As in Kafka Connect, tasks restart only with `tasks`."""
        with self._changing:
            if (invalid := self._invalid.get(name)) is not None:
                self._restore(name, invalid.given, invalid.state, invalid.stored_passwords)
                return
            running = self.get(name)
            for index, task in enumerate(running.tasks):
                if tasks and (not only_failed or task.state is TaskState.FAILED):
                    self.restart_task(name, index)

    def restart_task(self, name: str, index: int) -> None:
        """Stop a task and start a new one in its place. Raise UnknownConnector or IndexError if it does not exist."""
        with self._changing:
            running = self.get(name)
            with self._growing:
                running.tasks[index].request_stop()
            self._control.stop([running.tasks[index]])
            running.former_topics |= running.tasks[index].topics
            running.tasks[index] = self._task(running, index)
            running.tasks[index].start()

    def wait(self, stop_asked: Callable[[float], bool]) -> None:
        """Block until a stop is requested.

        If the worker has the option `once`, also return when all tasks have ended.
        """
        while not stop_asked(0.1):
            self._store_topics()
            if self._once and not any(task.alive for _, task in self.local_tasks()):
                return

    def close(self) -> list[str]:
        """Stop all tasks, and return the names of the tasks that did not stop in time."""
        with self._changing:
            self._closed = True
            late = self._stop(self._connectors.values())
        self._store_topics()
        self._control.close()
        if self._file is not None:
            self._file.close()
        return late

    def failures(self) -> list[tuple[str, BaseException]]:
        """Return the name and the error of each failed task."""
        failed = (task for _, task in self.local_tasks() if task.state is TaskState.FAILED)
        return [(task.name, task.failure) for task in failed if task.failure is not None]

    def _start(self, running: WorkerConnector, division: Division | None = None) -> None:
        """Start a connector's tasks, unless the connector is stopped or the worker is closed.

        Some sources divide their work among several tasks. Only task 0 is then started here. That task queries the
        source system, divides the work and starts the other tasks. So an unavailable source system blocks no REST
        request: task 0 just fails and restarts.
        """
        if self._closed or running.state is TaskState.STOPPED:
            return
        running.division = None
        count = 1 if divides(running.config) else running.config.tasks
        running.tasks = [self._task(running, index, division) for index in range(count)]
        for task in running.tasks:
            task.start()

    def _task(self, running: WorkerConnector, index: int, division: Division | None = None) -> WorkerTask:
        """Create a task without starting it.

        If a source's work is not yet divided among tasks, this task divides it.
        """

        def prepare(task: WorkerTask, config: ConnectorConfig) -> None:
            if running.division is None and divides(config):
                new_division = division or divide(config, self.settings, self.connection)
                if not task.stopping.is_requested:
                    as_producer = self.connection.with_settings(config.client)
                    fence_tasks(config.name, self.settings, as_producer, config.common.tasks_max)
                    self._start_others(running, task, new_division)

        task = self._control.create(running.config.name, running.config.given, index, prepare)
        task.is_paused = running.state is TaskState.PAUSED
        if running.division is not None:
            task.share = running.division.shares[index]
        return task

    def _start_others(self, running: WorkerConnector, first: WorkerTask, division: Division) -> None:
        """Give the first task its share of the work, and start a task for each other share."""
        with self._growing:
            if first.stopping.is_requested:
                return
            running.division, first.share = division, division.shares[0]
            others = [self._task(running, index) for index in range(1, len(division.shares))]
            for task in others:
                task.start()
            running.tasks = [first, *others]
            if division.interval_s is not None and not self._once:
                name = f"{running.config.name}-divide"
                threading.Thread(target=self._keep_divided, args=(running, division), name=name, daemon=True).start()

    def _keep_divided(self, running: WorkerConnector, division: Division) -> None:
        """Periodically divide a source's work among its tasks, and restart the tasks if the result changes.

        Return as soon as `division` is no longer the connector's current division.
        """
        assert division.interval_s is not None
        due_s = time.monotonic() + division.interval_s
        while running.division is division:
            time.sleep(min(_DIVISION_CHECK_S, division.interval_s))
            if time.monotonic() < due_s or running.state is not TaskState.RUNNING or running.division is not division:
                continue
            given = running.config.given
            try:
                new_division = divide(validate_config(given, self.settings), self.settings, self.connection)
            except Exception as error:  # noqa: BLE001 - a connector may raise anything
                why = self.settings.redactor(given, self.connection.settings)(summary(error))
                logger.warning("%s cannot divide its work again, so it keeps its tasks: %s", running.config.name, why)
                new_division = division
            due_s = time.monotonic() + division.interval_s
            if new_division.shares != division.shares:
                with self._changing:
                    if running.division is division:
                        self._stop([running])
                        self._start(running, new_division)

    def _stop(self, connectors: Iterable[WorkerConnector]) -> list[str]:
        """Stop the tasks of these connectors, and return the names of the tasks that did not stop in time."""
        connectors = list(connectors)
        with self._growing:
            tasks = [task for running in connectors for task in running.tasks]
            for task in tasks:
                task.request_stop()
        late = self._control.stop(tasks)
        for running in connectors:
            running.former_topics = running.topics
            running.tasks = []
            running.division = None
        return late


def _shown_invalid(connector: ConnectorView) -> ConnectorView:
    """Return the view of an invalid connector with the state FAILED, unless the connector is stopped."""
    return connector if connector.state is TaskState.STOPPED else replace(connector, state=TaskState.FAILED)

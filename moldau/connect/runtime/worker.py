"""The Connect worker: manages the connectors of one process and their tasks.

Configurations from the REST API last as long as the process. Offsets are stored in the cluster.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from moldau.client.config import Connection
from moldau.connect.runtime import offset_admin
from moldau.connect.runtime.bulk_source_task import run_source
from moldau.connect.runtime.config import ConnectorConfig, validate_config
from moldau.connect.runtime.offset_admin import ConnectorOffsetChange
from moldau.connect.runtime.sink_task import SinkTask
from moldau.connect.runtime.tasks import TaskState, WorkerTask
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.errors import ConfigError, MoldauError
from moldau.worker.backoff import Backoff
from moldau.worker.tracing import tracer_from_environment

logger = logging.getLogger("moldau.connect")

_INTERRUPT_AFTER_S = 3.0  # a stopping task gets this long to finish its batch
_INTERRUPT_AGAIN_S = 0.5  # it may have been between two calls


class UnknownConnector(MoldauError):
    """There is no connector of that name."""


class ConnectorExists(MoldauError):
    """A connector of that name already exists."""


@dataclass
class WorkerConnector:
    """A connector of this worker. `state` is its target state: RUNNING, PAUSED or STOPPED."""

    config: ConnectorConfig
    state: TaskState = TaskState.RUNNING
    tasks: list[WorkerTask] = field(default_factory=list)
    former_topics: set[str] = field(default_factory=set)  # of tasks that are gone

    @property
    def topics(self) -> set[str]:
        """The topics that it has used since the last reset."""
        return self.former_topics.union(*(task.topics for task in self.tasks))

    def forget_topics(self) -> None:
        self.former_topics.clear()
        for task in self.tasks:
            task.topics.clear()


class ConnectWorker:
    """Thread-safe: changes are serialized."""

    def __init__(self, settings: WorkerSettings, connection: Connection, *, once: bool = False) -> None:
        self.settings = settings
        self.connection = connection
        self._once = once
        self._tracer = tracer_from_environment("moldau-connect")
        self._connectors: dict[str, WorkerConnector] = {}
        self._changing = threading.RLock()
        self._closed = False

    @property
    def connectors(self) -> dict[str, WorkerConnector]:
        return dict(self._connectors)

    def get(self, name: str) -> WorkerConnector:
        """Raises UnknownConnector."""
        found = self._connectors.get(name)
        if found is None:
            raise UnknownConnector(f"Connector {name} not found")
        return found

    def create(self, given: Mapping[str, str], state: TaskState = TaskState.RUNNING) -> WorkerConnector:
        """A new connector. Raises BadSettings, ConnectorExists."""
        config = validate_config(given, self.settings)
        with self._changing:
            if config.name in self._connectors:
                raise ConnectorExists(f"Connector {config.name} already exists")
            running = self._connectors[config.name] = WorkerConnector(config, state)
            self._start(running)
        return running

    def change(self, given: Mapping[str, str]) -> bool:
        """Update or create a connector. Returns whether it is new. Raises BadSettings."""
        config = validate_config(given, self.settings)
        with self._changing:
            running = self._connectors.get(config.name)
            if running is None:
                self.create(given)
                return True
            self._stop([running])
            running.config = config
            self._start(running)
        return False

    def delete(self, name: str) -> None:
        """Raises UnknownConnector."""
        with self._changing:
            self._stop([self.get(name)])
            del self._connectors[name]

    def set_state(self, name: str, state: TaskState) -> None:
        """Set the target state. A paused connector keeps its tasks. Raises UnknownConnector."""
        with self._changing:
            running = self.get(name)
            running.state = state
            if state is TaskState.STOPPED:
                self._stop([running])
                return
            for task in running.tasks:
                task.is_paused = state is TaskState.PAUSED
            if not running.tasks:
                self._start(running)

    def stop_sources(self) -> None:
        """Stop all source connectors at the same time. Sinks keep running."""
        with self._changing:
            sources = [each for each in self._connectors.values() if each.config.is_source]
            for each in sources:
                each.state = TaskState.STOPPED
            self._stop(sources)

    def change_offsets(self, name: str, changes: list[ConnectorOffsetChange] | None) -> None:
        """Alter a stopped connector's offsets; None resets them. Raises UnknownConnector, ConfigError."""
        with self._changing:
            running = self.get(name)
            if running.state is not TaskState.STOPPED or running.tasks:
                raise ConfigError(
                    "Connectors must be in the STOPPED state before their offsets can be modified. This can be done "
                    f"for the specified connector by issuing a 'PUT' request to the '/connectors/{name}/stop' endpoint"
                )
            offset_admin.alter_offsets(
                validate_config(running.config.given, self.settings), self.settings, self.connection, changes
            )

    def restart(self, name: str, *, tasks: bool, only_failed: bool) -> None:
        """As in Kafka Connect, tasks restart only if `tasks` is set. Raises UnknownConnector."""
        with self._changing:
            running = self.get(name)
            for index, task in enumerate(running.tasks):
                if tasks and (not only_failed or task.state is TaskState.FAILED):
                    self.restart_task(name, index)

    def restart_task(self, name: str, index: int) -> None:
        """Raises UnknownConnector, IndexError."""
        with self._changing:
            running = self.get(name)
            self._end([running.tasks[index]])
            running.former_topics |= running.tasks[index].topics
            running.tasks[index] = self._task(running, index)
            running.tasks[index].start()

    def wait(self, stop_asked: Callable[[float], bool]) -> None:
        """Block until a stop is requested, or with `once` until all tasks have ended."""
        while not stop_asked(0.1):
            tasks = [task for running in self.connectors.values() for task in running.tasks]
            if self._once and not any(task.alive for task in tasks):
                return

    def close(self) -> list[str]:
        """Stop all tasks. Returns the names of those that did not stop in time."""
        with self._changing:
            self._closed = True
            late = self._stop(self._connectors.values())
        if self._tracer is not None:
            self._tracer.close()
        return late

    def failures(self) -> list[tuple[str, BaseException]]:
        """The failed tasks and their errors."""
        tasks = [task for running in self.connectors.values() for task in running.tasks]
        return [
            (task.name, task.failure) for task in tasks if task.state is TaskState.FAILED and task.failure is not None
        ]

    def _start(self, running: WorkerConnector) -> None:
        if self._closed or running.state is TaskState.STOPPED:
            return
        running.tasks = [self._task(running, index) for index in range(running.config.tasks)]
        for task in running.tasks:
            task.start()

    def _task(self, running: WorkerConnector, index: int) -> WorkerTask:
        settings = self.settings
        backoff = Backoff(settings.restart_ms / 1000, settings.restart_max_ms / 1000)

        def run(task: WorkerTask) -> None:
            # Resolve the settings on every start: a provider's secret may have changed.
            task.redactor = settings.redactor(running.config.given, self.connection.settings)
            config = validate_config(running.config.given, settings)
            with config.open_converters(self.connection.settings):
                if config.is_source:
                    run_source(config, settings, self.connection, task, self._tracer)
                else:
                    SinkTask(config, settings, self.connection, task, self._tracer).run()

        task = WorkerTask(f"{running.config.name}-{index}", run, backoff, once=self._once)
        task.is_paused = running.state is TaskState.PAUSED
        return task

    def _stop(self, connectors: Iterable[WorkerConnector]) -> list[str]:
        connectors = list(connectors)
        late = self._end([task for running in connectors for task in running.tasks])
        for running in connectors:
            running.former_topics = running.topics
            running.tasks = []
        return late

    def _end(self, tasks: list[WorkerTask]) -> list[str]:
        for task in tasks:
            task.request_stop()
        deadline = time.monotonic() + self.settings.stop_ms / 1000
        until = time.monotonic() + min(_INTERRUPT_AFTER_S, self.settings.stop_ms / 2000)
        while blocked := [task for task in tasks if not task.join(min(until, deadline))]:
            for task in blocked:
                task.interrupt()
            if time.monotonic() >= deadline:
                break
            until = time.monotonic() + _INTERRUPT_AGAIN_S
        late = [task.name for task in blocked]
        for name in late:
            logger.warning("%s did not stop in time; its uncommitted records will be processed again", name)
        return late

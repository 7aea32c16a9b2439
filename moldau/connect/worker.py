"""The worker: connectors by name in one process, each with its tasks, and what may be asked of them.

Configurations that come by the REST API live as long as the process; positions and offsets are in the cluster.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from moldau.client.config import Connection
from moldau.connect import offsets
from moldau.connect.bulk_source_task import run_source
from moldau.connect.config import ConnectorConfig, WorkerSettings, check
from moldau.connect.offsets import Change
from moldau.connect.sink_task import SinkTask
from moldau.connect.tasks import State, Task
from moldau.core.base.errors import ConfigError, MoldauError
from moldau.worker.backoff import Backoff
from moldau.worker.tracing import tracer_of

logger = logging.getLogger("moldau.connect")

_INTERRUPT_AFTER_S = 3.0  # so long a stopping task may finish its batch undisturbed
_INTERRUPT_AGAIN_S = 0.5  # it may have been between two calls


class UnknownConnector(MoldauError):
    """There is no connector of that name."""


class AlreadyThere(MoldauError):
    """There is a connector of that name."""


@dataclass
class Running:
    """A connector of this worker. `state` is what was asked for: RUNNING, PAUSED or STOPPED."""

    config: ConnectorConfig
    state: State = State.RUNNING
    tasks: list[Task] = field(default_factory=list)
    former_topics: set[str] = field(default_factory=set)  # of tasks that are gone

    @property
    def topics(self) -> set[str]:
        """That it wrote to, or read from, since that was last forgotten."""
        return self.former_topics.union(*(task.topics for task in self.tasks))

    def forget_topics(self) -> None:
        self.former_topics.clear()
        for task in self.tasks:
            task.topics.clear()


class Worker:
    """All calls may come from any thread; those that change something come one after the other."""

    def __init__(self, settings: WorkerSettings, connection: Connection, *, once: bool = False) -> None:
        self.settings = settings
        self.connection = connection
        self._once = once
        self._tracer = tracer_of("moldau-connect")
        self._connectors: dict[str, Running] = {}
        self._changing = threading.RLock()
        self._closed = False

    @property
    def connectors(self) -> dict[str, Running]:
        return dict(self._connectors)

    def get(self, name: str) -> Running:
        """Raises UnknownConnector."""
        found = self._connectors.get(name)
        if found is None:
            raise UnknownConnector(f"Connector {name} not found")
        return found

    def create(self, given: Mapping[str, str], state: State = State.RUNNING) -> Running:
        """A new connector. Raises BadSettings, AlreadyThere."""
        config = check(given, self.settings)
        with self._changing:
            if config.name in self._connectors:
                raise AlreadyThere(f"Connector {config.name} already exists")
            running = self._connectors[config.name] = Running(config, state)
            self._start(running)
        return running

    def change(self, given: Mapping[str, str]) -> bool:
        """Give a connector other settings, or make it; whether it is new. Raises BadSettings."""
        config = check(given, self.settings)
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

    def set_state(self, name: str, state: State) -> None:
        """RUNNING, PAUSED or STOPPED from now on. A paused connector keeps its tasks. Raises UnknownConnector."""
        with self._changing:
            running = self.get(name)
            running.state = state
            if state is State.STOPPED:
                self._stop([running])
                return
            for task in running.tasks:
                task.is_paused = state is State.PAUSED
            if not running.tasks:
                self._start(running)

    def change_offsets(self, name: str, changes: list[Change] | None) -> None:
        """Let a stopped connector go on elsewhere; None: from the start. Raises UnknownConnector, ConfigError."""
        with self._changing:
            running = self.get(name)
            if running.state is not State.STOPPED or running.tasks:
                raise ConfigError(
                    "Connectors must be in the STOPPED state before their offsets can be modified. This can be done "
                    f"for the specified connector by issuing a 'PUT' request to the '/connectors/{name}/stop' endpoint"
                )
            offsets.change(check(running.config.given, self.settings), self.settings, self.connection, changes)

    def restart(self, name: str, *, tasks: bool, only_failed: bool) -> None:
        """Begin anew, as Kafka Connect does: the tasks only if they are asked for. Raises UnknownConnector."""
        with self._changing:
            running = self.get(name)
            for index, task in enumerate(running.tasks):
                if tasks and (not only_failed or task.state is State.FAILED):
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
        """Until a stop is asked for, or with `once` until every task is at its end."""
        while not stop_asked(0.1):
            tasks = [task for running in self.connectors.values() for task in running.tasks]
            if self._once and not any(task.alive for task in tasks):
                return

    def close(self) -> list[str]:
        """End all tasks; the names of those that did not end in time."""
        with self._changing:
            self._closed = True
            late = self._stop(self._connectors.values())
        if self._tracer is not None:
            self._tracer.close()
        return late

    def failures(self) -> list[tuple[str, BaseException]]:
        """The tasks that stand still, and what stopped them."""
        tasks = [task for running in self.connectors.values() for task in running.tasks]
        return [(task.name, task.failure) for task in tasks if task.state is State.FAILED and task.failure is not None]

    def _start(self, running: Running) -> None:
        if self._closed or running.state is State.STOPPED:
            return
        running.tasks = [self._task(running, index) for index in range(running.config.tasks)]
        for task in running.tasks:
            task.start()

    def _task(self, running: Running, index: int) -> Task:
        settings = self.settings
        backoff = Backoff(settings.restart_ms / 1000, settings.restart_max_ms / 1000)

        def run(task: Task) -> None:
            # Anew each time: a provider may have another password by now.
            config = check(running.config.given, settings)
            if config.is_source:
                run_source(config, settings, self.connection, task, self._tracer)
            else:
                SinkTask(config, settings, self.connection, task, self._tracer).run()

        task = Task(f"{running.config.name}-{index}", run, backoff, once=self._once)
        task.is_paused = running.state is State.PAUSED
        return task

    def _stop(self, connectors: Iterable[Running]) -> list[str]:
        connectors = list(connectors)
        late = self._end([task for running in connectors for task in running.tasks])
        for running in connectors:
            running.former_topics = running.topics
            running.tasks = []
        return late

    def _end(self, tasks: list[Task]) -> list[str]:
        for task in tasks:
            task.ask_to_stop()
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
            logger.warning("%s does not end; what it has not committed comes again", name)
        return late

"""Creates and stops the tasks of a worker, whether or not it is in a cluster."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from moldau.client.config import Connection
from moldau.client.diagnostics.tenant_limits import limit_note
from moldau.connect.connector import SourceConnector, stop_unstarted
from moldau.connect.runtime.config import ConnectorConfig, SourceSettings, validate_config
from moldau.connect.runtime.sink.sink_task import SinkTask
from moldau.connect.runtime.source.bulk_source_task import run_source
from moldau.connect.runtime.source.quoted_lines import warn_of_quoted_lines
from moldau.connect.runtime.tasks import WorkerTask, summary
from moldau.connect.runtime.worker_settings import WorkerSettings
from moldau.core.base.backoff import Backoff
from moldau.worker.liveness import silence_watch
from moldau.worker.tracing_setup import tracer_from_environment

logger = logging.getLogger("moldau.connect")

_INTERRUPT_AFTER_S = 3.0  # a stopping task gets this long to finish its batch
_INTERRUPT_AGAIN_S = 0.5  # an interrupt has no effect between two blocking calls, so it is repeated
Prepare = Callable[[WorkerTask, ConnectorConfig], None]


class TaskControl:
    """Creates, runs and stops a worker's tasks. Thread-safe."""

    def __init__(self, settings: WorkerSettings, connection: Connection, *, once: bool = False) -> None:
        self._settings = settings
        self._connection = connection
        self._once = once
        self._tracer = tracer_from_environment("moldau-connect")
        silence_watch.timeout_s = settings.silence_ms / 1000

    def create(self, name: str, given: Mapping[str, str], index: int, prepare: Prepare | None = None) -> WorkerTask:
        """Create a task without starting it.

        `prepare` is called on the task's thread before each run. If it raises, the task fails.
        """
        settings = self._settings
        run = partial(self._run, given, prepare)
        backoff = Backoff(settings.restart_ms / 1000, settings.restart_max_ms / 1000)
        task = WorkerTask(f"{name}-{index}", run, backoff, once=self._once, stable_s=settings.restart_reset_ms / 1000)
        task.index = index
        return task

    def _run(self, given: Mapping[str, str], prepare: Prepare | None, task: WorkerTask) -> None:
        """Validate the connector's settings, then run the task once as a source or a sink."""
        settings = self._settings
        connection = self._connection
        try:
            # Resolve the settings on every start: a provider's secret may have changed.
            task.redactor = settings.redactor(given, connection.settings)
            config = validate_config(given, settings)
            for name, why in config.ignored.items() if task.index == 0 else ():
                logger.warning("%s: %s has no effect, as in Kafka Connect: %s", config.name, name, why)
            warn_of_quoted_lines(config, settings)
            if task.resource is None:
                _open_resource(config, task)
            if prepare is not None:
                prepare(task, config)
            if not task.has_work:
                return
            with config.open_converters(connection.settings):
                if config.is_source:
                    run_source(config, settings, connection, task, self._tracer)
                else:
                    SinkTask(config, settings, connection, task, self._tracer).run()
        except Exception as error:
            if note := limit_note(connection, summary(error)):
                error.add_note(note)
            raise

    def stop(self, tasks: Sequence[WorkerTask]) -> list[str]:
        """Stop tasks in parallel, interrupting blocked calls. Return the names of tasks that did not stop in time."""
        for task in tasks:
            task.request_stop()
        deadline = time.monotonic() + self._settings.stop_ms / 1000
        until = time.monotonic() + min(_INTERRUPT_AFTER_S, self._settings.stop_ms / 2000)
        while blocked := [task for task in tasks if not task.join(min(until, deadline))]:
            for task in blocked:
                task.interrupt()
            if time.monotonic() >= deadline:
                break
            until = time.monotonic() + _INTERRUPT_AGAIN_S
        for task in blocked:
            more = "; its uncommitted records will be processed again" if task.resource is None else ""
            logger.warning("%s did not stop in time%s", task.name, more)
            task.close_resource()
        return [task.name for task in blocked]

    def close(self) -> None:
        if self._tracer is not None:
            self._tracer.close()


def _open_resource(config: ConnectorConfig, task: WorkerTask) -> None:
    """Open a source's long-lived resource, such as a listener. This works even while no broker is reachable."""
    if not issubclass(config.kind, SourceConnector) or config.kind.open_resource is SourceConnector.open_resource:
        return
    source = config.make_source()
    assert isinstance(config.common, SourceSettings)
    task.equip(source)
    source.node = config.common.node
    try:
        if (resource := source.open_resource()) is not None:
            task.keep(resource)
    finally:
        stop_unstarted(source)

"""Starts, pauses, restarts and stops this worker's tasks, so that they match the config topic."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass

from moldau.connect.cluster.config_state import ConfigState, StoredConnector, TaskId, TopicRecord
from moldau.connect.cluster.context import ClusterContext
from moldau.connect.cluster.status_state import Status, StatusDetails, task_key, topic_record
from moldau.connect.runtime.task_control import TaskControl
from moldau.connect.runtime.tasks import TaskState, WorkerTask
from moldau.connect.runtime.views import task_view

logger = logging.getLogger("moldau.connect")


@dataclass
class _AssignedTask:
    task: WorkerTask
    commit_offset: int
    restart_offset: int
    snapshot_offset: int  # of the last snapshot request that was passed to the task, or was older than the task
    is_source: bool = False  # set when the task first runs
    stopper: threading.Thread | None = None


class AssignedTasks:
    """Runs the tasks that the cluster has assigned to this worker.

    Only one thread may call `update`, which never blocks. Any thread may set `stops_all` and `stops_sources`.
    """

    def __init__(self, context: ClusterContext) -> None:
        self.stops_all = False
        self.stops_sources = False
        self.late: list[str] = []  # tasks that did not stop in time while the worker was closing
        self._context = context
        self._control = TaskControl(context.settings, context.connection)
        self._tasks: dict[TaskId, _AssignedTask] = {}
        # The source connectors that were stopped because `stops_sources` is set. Their tasks must not start again. Each
        # entry is (connector name, offset of its commit record).
        self._sources: set[tuple[str, int]] = set()

    @property
    def running(self) -> dict[TaskId, WorkerTask]:
        return {task_id: assigned.task for task_id, assigned in dict(self._tasks).items()}

    @property
    def has_sources(self) -> bool:
        return any(assigned.is_source for assigned in dict(self._tasks).values())

    def close(self) -> None:
        self._control.close()

    def update(self) -> None:
        """Start and stop tasks to match the current assignment."""
        state = self._context.configs.state
        for task_id, assigned in list(self._tasks.items()):
            if assigned.stopper is None:
                self._update_one(task_id, assigned, self._wanted(state, task_id))
            elif not assigned.stopper.is_alive():
                del self._tasks[task_id]
        for task_id in state.assignment.keys() - self._tasks.keys():
            stored = self._wanted(state, task_id)
            if stored is not None and self._is_released(task_id):
                self._start(task_id, stored)

    def statuses(self) -> dict[str, Status]:
        """Return the status of each task that is not stopping, by its key in the status topic."""
        statuses = {}
        for task_id, assigned in self._tasks.items():
            if assigned.stopper is None:
                view = task_view(assigned.task, self._context.worker_id)
                details = StatusDetails(
                    self._context.membership.name,
                    assigned.commit_offset,
                    assigned.restart_offset,
                    failure=view.failure,
                    records=view.records,
                    skipped=view.skipped,
                    errors=view.errors,
                    progress=view.progress,
                    snapshots=list(view.snapshots),
                )
                # Do not report UNASSIGNED, because the other workers would conclude that they may start the task.
                state = TaskState.RESTARTING if view.state is TaskState.UNASSIGNED else view.state
                statuses[task_key(task_id)] = self._context.status(state, view.trace, details)
        return statuses

    def new_topics(self) -> Iterator[TopicRecord]:
        """Yield a status record for each newly used topic of a task.

        A topic is new if the status topic does not list it yet.

        A topic that is already listed is removed from `task.topics`. This matters when a user resets the connector's
        list of active topics: the topic then reappears only if a task uses it again.
        """
        state = self._context.statuses.state
        for task_id, assigned in self._tasks.items():
            for topic in assigned.task.topics.copy():
                if topic in state.topics(task_id.connector):
                    assigned.task.topics.discard(topic)
                elif task_id.connector in self._context.configs.state.connectors:
                    yield topic_record(task_id, topic, time.time_ns() // 1_000_000)

    def _wanted(self, state: ConfigState, task_id: TaskId) -> StoredConnector | None:
        """Return the task's connector if this worker should run the task, otherwise None."""
        membership = self._context.membership
        stored = state.connectors.get(task_id.connector)
        if self.stops_all or not membership.is_member or state.assignment.get(task_id) != membership.name:
            return None
        if stored is None or not stored.may_run(task_id.number) or (stored.name, stored.commit_offset) in self._sources:
            return None
        return stored

    def _is_released(self, task_id: TaskId) -> bool:
        """Return whether the task is free to start, because no other live worker holds it.

        If the task's previous worker is still alive, it gets time to commit its offsets. If that worker is dead, the
        new task fences the old task when it starts.
        """
        status = self._context.statuses.state.latest(task_key(task_id))
        membership = self._context.membership
        return status is None or not status.is_held(membership.members - {membership.name})

    def _update_one(self, task_id: TaskId, assigned: _AssignedTask, stored: StoredConnector | None) -> None:
        """Stop the task in the background if it must end or restart. Otherwise pass on its state and requests."""
        if self.stops_sources and assigned.is_source:
            self._sources.add((task_id.connector, assigned.commit_offset))
            stored = None
        task = assigned.task
        if (
            stored is None
            or stored.commit_offset != assigned.commit_offset
            or task.stopping.is_requested
            or stored.must_restart(task_id.number, assigned.restart_offset, has_failed=task.state is TaskState.FAILED)
        ):
            task.request_stop()
            assigned.stopper = threading.Thread(
                target=self._stop, args=(assigned,), name=f"stop-{task.name}", daemon=True
            )
            assigned.stopper.start()
        else:
            assigned.restart_offset = stored.restart_offset
            task.is_paused = stored.state is TaskState.PAUSED
            for offset, request in stored.snapshot_requests:
                if offset > assigned.snapshot_offset:
                    task.snapshot_inbox[request.id] = request
            assigned.snapshot_offset = stored.snapshot_offset

    def _stop(self, assigned: _AssignedTask) -> None:
        late = self._control.stop([assigned.task])
        if self.stops_all:
            self.late += late
        logger.info("%s has stopped", assigned.task.name)
        self._context.changed.set()

    def _start(self, task_id: TaskId, stored: StoredConnector) -> None:
        """Start a connector task that the Connect cluster has assigned to this worker."""
        assert stored.shares is not None

        def is_still_assigned() -> bool:
            current = self._wanted(self._context.configs.read_to_end(), task_id)
            return current is not None and current.commit_offset == stored.commit_offset

        task = self._control.create(
            stored.name,
            stored.given,
            task_id.number,
            lambda _, config: setattr(assigned, "is_source", config.is_source),
        )
        assigned = _AssignedTask(task, stored.commit_offset, stored.restart_offset, stored.snapshot_offset)
        self._tasks[task_id] = assigned
        task.share = stored.shares[task_id.number]
        task.is_paused = stored.state is TaskState.PAUSED
        task.is_still_assigned = is_still_assigned
        logger.info("%s starts on this worker", task.name)
        task.start()

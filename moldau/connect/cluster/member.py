"""Runs a worker as a member of a cluster: it joins, follows the config topic, and leaves.

A worker that loses the brokers stops its tasks as soon as its session may have expired.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Collection
from contextlib import suppress

from moldau.client.errors import Unreachable
from moldau.connect.cluster.assigned_tasks import AssignedTasks
from moldau.connect.cluster.context import FIRST_READ_S, ClusterContext
from moldau.connect.cluster.leader import Leader
from moldau.connect.cluster.status_state import Status, StatusDetails, connector_key, task_key
from moldau.connect.cluster.status_writer import StatusWriter
from moldau.connect.runtime.tasks import TaskState
from moldau.core.base.errors import ConfigError, KafkaError
from moldau.worker import log_levels
from moldau.worker.rest import RestError

logger = logging.getLogger("moldau.connect")

_UPDATE_S = 0.2  # tasks do not announce changes of state, so they are polled
_UPDATE_MIN_S = 0.01  # changes that come faster are handled together
_JOIN_S = 60.0
_FLUSH_S = 3.0


class ClusterMember:
    """Keeps this worker's tasks, statuses and leader duties in step with the cluster.

    `files` returns the names of the connectors that this worker runs from files.
    """

    def __init__(self, context: ClusterContext, files: Callable[[], Collection[str]]) -> None:
        self.tasks = AssignedTasks(context)
        self.writer: StatusWriter
        self._context = context
        self._files = files
        self._leader = Leader(context)
        self._level_offset = -1  # the offset of the last log level record that was applied
        self._setting_levels = threading.Lock()
        self._was_member = True
        self._thread = threading.Thread(target=self._run, name="cluster", daemon=True)

    def join(self, files: Collection[str], stop_asked: Callable[[float], bool]) -> None:
        """Join the cluster, and block until this worker is a member or a stop is requested.

        Raise ConfigError, KafkaException or Unreachable on failure.
        """
        context = self._context
        membership = self._context.membership
        context.prepare()
        context.configs.start()
        context.statuses.start()
        state = context.configs.read_to_end(FIRST_READ_S)
        context.statuses.read_to_end(FIRST_READ_S)
        # Ignore the error: on new brokers the coordinator is not ready yet, so the group has no members.
        with suppress(KafkaError):
            membership.describe()
        if both := sorted(state.connectors.keys() & set(files)):
            raise ConfigError(
                f"the cluster already has a connector {both[0]}, and a file defines another with the same name. They "
                "would share offsets: rename or remove the file's connector, or delete the cluster's connector"
            )
        # As in Kafka Connect, a log level applies to the workers that are running when it is set.
        self._level_offset = max((offset for offset, _ in dict(state.levels).values()), default=-1)
        self.writer = StatusWriter(context.connection, context.settings.status_topic, membership.name)
        membership.start()
        deadline = time.monotonic() + _JOIN_S
        while not membership.is_member and not stop_asked(_UPDATE_MIN_S):
            if time.monotonic() > deadline:
                raise Unreachable(f"cannot join group {context.settings.group}: {membership.problem}")
        self._thread.start()

    def request_stop(self) -> None:
        self.tasks.stops_all = True
        self._context.changed.set()

    def stop_sources(self) -> None:
        """Stop this worker's source tasks, without changing their connectors' target states."""
        self.tasks.stops_sources = True
        self._context.changed.set()
        while self.tasks.has_sources and self._thread.is_alive():
            time.sleep(_UPDATE_MIN_S)
        for task in list(self.tasks.running.values()):
            task.is_draining = True

    def leave(self) -> list[str]:
        """Stop all tasks, then leave the group. Return the names of the tasks that did not stop in time."""
        self.request_stop()
        if self._thread.ident is not None:
            self._thread.join()
            self.writer.close(_FLUSH_S)
        self._context.membership.close()
        self._context.configs.close()
        self._context.statuses.close()
        self.tasks.close()
        return self.tasks.late

    def apply_levels(self) -> None:
        """Apply the log levels that were written to the config topic since the last call."""
        with self._setting_levels:
            for name, (offset, level) in sorted(dict(self._context.configs.state.levels).items(), key=lambda x: x[1]):
                if offset > self._level_offset:
                    self._level_offset = offset
                    with suppress(RestError):  # skip a level that only Kafka Connect knows
                        log_levels.set_level(name, level)

    def _run(self) -> None:
        """Keep this worker's tasks up to date with the Connect cluster until the worker stops."""
        while True:
            self._context.changed.clear()
            is_closing = self.tasks.stops_all
            try:
                self._update(is_closing=is_closing)
            except Exception:
                logger.exception("unexpected error while following the cluster")
            if is_closing and not self.tasks.running:
                return
            time.sleep(_UPDATE_MIN_S)
            self._context.changed.wait(_UPDATE_S)

    def _update(self, *, is_closing: bool) -> None:
        """Update this worker's tasks, leader duties and log levels, then publish its statuses."""
        context = self._context
        is_member = self._context.membership.is_member
        if is_member != self._was_member and not is_closing:
            self._report(is_member=is_member)
        topics = list(self.tasks.new_topics())  # collect these before `update` drops the tasks that have ended
        self.tasks.update()
        self._leader.update(is_closing=is_closing)
        self.apply_levels()
        if is_member:
            reserved = {} if is_closing else self._file_statuses()
            owned = reserved | self._leader.statuses() | self.tasks.statuses()
            self.writer.publish(context.statuses.state, owned, map(task_key, self.tasks.running))
            self.writer.send([*topics, *self._leader.obsolete_statuses()])

    def _file_statuses(self) -> dict[str, Status]:
        """Return a status for each connector that this worker runs from a file.

        Publishing these statuses reserves the connectors' names in the cluster.
        """
        context = self._context
        reserved = context.status(TaskState.RUNNING, "", StatusDetails(context.membership.name, is_file=True))
        return {connector_key(name): reserved for name in self._files()}

    def _report(self, *, is_member: bool) -> None:
        """Log that this worker has left or rejoined its group."""
        self._was_member, group = is_member, self._context.settings.group
        if is_member:
            logger.warning("this worker is in group %s again", group)
        else:
            logger.warning(
                "stopping all tasks: this worker is not in group %s: %s", group, self._context.membership.problem
            )

"""Encodes the records of the status topic, and rebuilds the current state from them.

The records have Kafka Connect's format. This module does no I/O.

    status-connector-NAME               {"state", "trace", "worker_id", "generation", "version", "moldau": {...}}
    status-task-NAME-INDEX              the same
    status-topic-TOPIC:connector-NAME   {"topic": {"name", "connector", "task", "discoverTimestamp"}}

The field `moldau` identifies the writer, and Kafka Connect ignores this field. A task's status is the last record from
its assigned worker. A late record from an earlier owner therefore cannot hide the status.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress

import msgspec

from moldau.client.connect_rest import SnapshotStatus
from moldau.client.pipeline.model import PipelineError
from moldau.client.pipeline.reports import TaskProgress
from moldau.connect.cluster.config_state import TaskId, TopicRecord
from moldau.connect.runtime.tasks import TaskState
from moldau.core.base.decoding import prepared

_CONNECTOR = "status-connector-"
_TASK = "status-task-"
_TOPIC = "status-topic-"
_TOPIC_OF = ":connector-"
_WRITERS_MAX = 8  # the maximum number of workers whose last status is kept for one record key


class StatusDetails(msgspec.Struct, frozen=True, omit_defaults=True):
    """The fields that Moldau adds to Kafka Connect's status record."""

    member: str = ""
    offset: int = -1  # The config topic offset of the task's commit record, or of the connector's configuration record.
    restart_offset: int = -1  # the offset of the last restart request that was handled
    # True if a worker runs the connector from a file. Such a status only reserves the connector's name.
    is_file: bool = False
    failure: str = ""  # the exception's class
    records: int = 0
    skipped: int = 0
    errors: list[PipelineError] = []
    progress: TaskProgress = TaskProgress()
    snapshots: list[SnapshotStatus] = []


class Status(msgspec.Struct, frozen=True):
    state: TaskState
    trace: str | None
    worker_id: str
    generation: int
    version: str | None = None
    moldau: StatusDetails = msgspec.field(default_factory=StatusDetails)

    def is_held(self, members: Collection[str]) -> bool:
        """Return whether the writer of this status is alive and still owns the task or connector."""
        return self.state is not TaskState.UNASSIGNED and self.moldau.member in members


class StatusState:
    """The statuses and active topics that result from replaying the status topic.

    Only one thread may replay. Other threads may read.
    """

    def __init__(self) -> None:
        # The last status that each worker wrote, by record key and then by member, oldest first. The inner dicts are
        # replaced instead of modified, because other threads read them.
        self._statuses: dict[str, dict[str, Status]] = {}
        self._topics: dict[str, frozenset[str]] = {}

    def replay(self, _offset: int, key: str, value: bytes | None) -> None:
        """Apply a record of the status topic."""
        if key.startswith(_TOPIC):
            topic, _, name = key.removeprefix(_TOPIC).partition(_TOPIC_OF)
            self._topics[name] = self.topics(name) - {topic} if value is None else self.topics(name) | {topic}
            if not self._topics[name]:
                del self._topics[name]
        elif value is None:
            self._statuses.pop(key, None)
        elif key.startswith((_CONNECTOR, _TASK)):
            # Skip a status that cannot be decoded, such as Kafka Connect's state DESTROYED.
            with suppress(msgspec.DecodeError, UnicodeDecodeError):
                status = msgspec.json.decode(value, type=prepared(Status))
                others = [item for item in self._statuses.get(key, {}).items() if item[0] != status.moldau.member]
                self._statuses[key] = dict([*others[1 - _WRITERS_MAX :], (status.moldau.member, status)])

    def latest(self, key: str) -> Status | None:
        return next(reversed(self._statuses.get(key, {}).values()), None)

    def written_by(self, key: str, member: str) -> Status | None:
        return self._statuses.get(key, {}).get(member)

    def tasks(self) -> list[tuple[TaskId, Status]]:
        """Return the latest status of each task."""
        tasks = []
        for key, statuses in dict(self._statuses).items():
            name, _, number = key.removeprefix(_TASK).rpartition("-")
            if key.startswith(_TASK) and number.isdecimal():
                tasks.append((TaskId(name, int(number)), next(reversed(statuses.values()))))
        return tasks

    def connectors(self) -> list[str]:
        return [key.removeprefix(_CONNECTOR) for key in list(self._statuses) if key.startswith(_CONNECTOR)]

    def file_owner(self, name: str, members: Collection[str]) -> str | None:
        """Return the id of a live worker that runs this connector from a file, or None."""
        statuses = self._statuses.get(connector_key(name), {}).values()
        return next(
            (status.worker_id for status in statuses if status.moldau.is_file and status.is_held(members)), None
        )

    def topics(self, name: str) -> frozenset[str]:
        return self._topics.get(name, frozenset())

    def connectors_with_topics(self) -> list[str]:
        return list(self._topics)


def connector_key(name: str) -> str:
    return _CONNECTOR + name


def task_key(task: TaskId) -> str:
    return f"{_TASK}{task.connector}-{task.number}"


def topic_key(name: str, topic: str) -> str:
    return f"{_TOPIC}{topic}{_TOPIC_OF}{name}"


def topic_record(task: TaskId, topic: str, time_ms: int) -> TopicRecord:
    used = {"name": topic, "connector": task.connector, "task": task.number, "discoverTimestamp": time_ms}
    return topic_key(task.connector, topic), msgspec.json.encode({"topic": used})

"""Reports when a sink is waiting for records from remote storage.

The wait would otherwise be invisible, because the sink's consumer retries without an error.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Iterable
from contextlib import suppress

from confluent_kafka import Consumer, KafkaException
from confluent_kafka import TopicPartition as KafkaPartition

from moldau.client.admin.metadata import describe_topic
from moldau.client.admin.offsets import topic_offsets
from moldau.client.config import Connection
from moldau.client.connect_rest import TaskWait
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.client.model import EARLIEST, EARLIEST_LOCAL
from moldau.client.net.authentication import can_log_in
from moldau.client.net.broker_pool import BrokerPool
from moldau.connect.records import Offsets, TopicPartition
from moldau.connect.runtime.tasks import WorkerTask
from moldau.core.base.errors import MoldauError, some_of

logger = logging.getLogger("moldau.connect")

SILENCE_S = 30.0
_TIMEOUT_S = 2.0
_WAITING = "waiting for remote storage"


class RemoteWait:
    """Checks whether partitions that deliver no records are waiting for remote storage.

    The waiting partitions are named in the `trace` field of the task's status.
    """

    def __init__(self, connection: Connection, task: WorkerTask) -> None:
        self._connection = connection.with_timeout_at_most(_TIMEOUT_S)
        self._task = task
        self._starts: Offsets = {}
        self._active: set[TopicPartition] = set()
        self._waiting: list[TopicPartition] = []
        self._due_s = time.monotonic() + SILENCE_S

    def assign(self, own_offsets: Offsets) -> None:
        """Note the offsets at which reading starts, for a sink that stores its own offsets.

        Partitions that are not in `own_offsets` start at the group's offsets.
        """
        self._starts = dict(own_offsets)
        self._due_s = time.monotonic() + SILENCE_S

    def note_activity(self, places: Iterable[TopicPartition]) -> None:
        """Note that these partitions are not waiting, because they delivered records or are paused."""
        self._active.update(places)
        if not self._active.isdisjoint(self._waiting):
            self._report([place for place in self._waiting if place not in self._active])

    def check(self, consumer: Consumer, assigned: Collection[TopicPartition]) -> None:
        """Report the partitions that wait for remote storage, checking at most once every `SILENCE_S`."""
        if self._waiting and self._task.wait is TaskWait.REMOTE_STORAGE:
            # Report it again, because a commit for other partitions clears the error.
            self._task.waiting(self._task.trace, TaskWait.REMOTE_STORAGE)
        if time.monotonic() < self._due_s:
            return
        silent = sorted(place for place in assigned if place not in self._active)
        with suppress(KafkaException, MoldauError, OSError):  # this check only warns, so it must not fail the task
            self._report(self._remote(consumer, silent) if silent and can_log_in(self._connection.settings) else [])
        self._active.clear()
        self._due_s = time.monotonic() + SILENCE_S

    def _remote(self, consumer: Consumer, places: list[TopicPartition]) -> list[TopicPartition]:
        """Return the partitions whose next record is only in remote storage and cannot be fetched."""
        with BrokerPool(self._connection) as brokers:
            topics = [describe_topic(brokers, name) for name in {place.topic for place in places}]
            # Fetch the local start offset first, so that records deleted between the two requests do not look remote.
            local, earliest = (topic_offsets(brokers, topics, at) for at in (EARLIEST_LOCAL, EARLIEST))
        tiered = [place for place in places if place in earliest and earliest[place] < local.get(place, 0)]
        positions = {place: max(self._position(consumer, place), earliest[place]) for place in tiered}
        return self._unreadable({place: offset for place, offset in positions.items() if offset < local[place]})

    def _unreadable(self, positions: Offsets) -> list[TopicPartition]:
        """Return the partitions for which a test fetch delivers nothing in time.

        Silence alone proves nothing, because a slow sink's consumer may be busy with other partitions.
        """
        deadline_s = time.monotonic() + _TIMEOUT_S
        with BulkReader(self._connection, read_committed=False, partition_max_bytes=1) as reader:
            reader.seek({(topic, partition): offset for (topic, partition), offset in positions.items()})
            while reader.positions and (left_s := deadline_s - time.monotonic()) > 0:
                reader.forget([(part.topic, part.partition) for part in reader.read(left_s)])
            return [place for place in positions if place in reader.positions]

    def _position(self, consumer: Consumer, place: TopicPartition) -> int:
        """Return the next offset to read, or a negative number if the consumer starts at the oldest record."""
        if (offset := consumer.position([KafkaPartition(*place)])[0].offset) >= 0:
            return offset
        if place in self._starts:
            return self._starts[place]
        return consumer.committed([KafkaPartition(*place)], _TIMEOUT_S)[0].offset

    def _report(self, waiting: list[TopicPartition]) -> None:
        """Update the task's status with the partitions that wait for remote storage.

        An empty list clears that status.
        """
        task = self._task
        if waiting:
            names = some_of([f"{topic}-{partition}" for topic, partition in waiting])
            task.waiting(
                f"{_WAITING}: the next records of {names} have not arrived; see `moldau cluster health`",
                TaskWait.REMOTE_STORAGE,
            )
            if not self._waiting:
                logger.warning("%s is %s", task.name, task.trace)
        elif self._waiting and task.wait is TaskWait.REMOTE_STORAGE:
            logger.info("%s no longer waits for remote storage", task.name)
            task.working(task.state)
        self._waiting = waiting

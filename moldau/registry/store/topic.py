"""Creates the topic `_schemas` if it is missing, and replays it into the registry's state in the background."""

from __future__ import annotations

import logging
import threading
import time
from typing import NamedTuple

from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader, OffsetOutOfRange
from moldau.client.errors import NotFound, Unreachable
from moldau.client.model import EARLIEST, LATEST
from moldau.core.base.errors import ConfigError, MoldauError
from moldau.registry.store.schema_parser import SchemaParser
from moldau.registry.store.state import RegistryState

logger = logging.getLogger("moldau.registry")

RETRY_S = 1.0
MAX_WAIT_MS = 1000  # How long a fetch waits for records. `close` may block for this long.


class RegistryView(NamedTuple):
    """The registry's state and its schema parser. Both are replaced when the schemas topic is read anew."""

    state: RegistryState
    parser: SchemaParser


def ensure_topic(connection: Connection, name: str) -> None:
    """Create the schemas topic if it is missing.

    Raise ConfigError if an existing topic is not compacted or has several partitions. Raise KafkaException or
    Unreachable if a request fails.
    """
    from moldau.client.admin.admin_client import Admin

    cluster = Admin(connection)
    try:
        (topic,) = cluster.topics([name])
    except NotFound:
        cluster.create_unless_exists(name, partitions=1, replication_factor=-1, configs={"cleanup.policy": "compact"})
        cluster.new_topics([name])
        return
    if len(topic.partitions) != 1:
        raise ConfigError(f"topic {name} has {len(topic.partitions)} partitions; the registry needs exactly one")
    cluster.require_compacted(name, "schemas would be lost")


class SchemasTopic:
    """Replays the schemas topic on a background thread. `view` stays empty until the reader first reaches the end."""

    def __init__(self, connection: Connection, name: str) -> None:
        self.name = name
        self.problem = ""  # why the topic cannot be read at the moment, or ""
        self._connection = connection
        self.view = self._new_view()
        self.position = -1  # the offset up to which `view` is complete; -1 during the first read
        self._moved = threading.Condition()
        self._stops = threading.Event()
        self._thread = threading.Thread(target=self._run, name="schemas", daemon=True)

    def start(self) -> None:
        self._thread.start()

    def close(self) -> None:
        self._stops.set()
        if self._thread.is_alive():
            self._thread.join()

    def wait_until(self, position: int, timeout_s: float) -> bool:
        """Wait until all records below `position` have been replayed. Return False if the timeout expires first."""
        with self._moved:
            return self._moved.wait_for(lambda: self.position >= position, timeout_s)

    def read_to_end(self, timeout_s: float) -> None:
        """Wait until the topic is replayed up to its current end.

        Raise Unreachable if that takes too long, and KafkaError if the broker refuses to report the end.
        """
        key = (self.name, 0)
        deadline = time.monotonic() + timeout_s
        with BulkReader(self._connection) as reader:
            end = reader.offsets([key], LATEST, with_open=True)[key]
        if not self.wait_until(end, max(0.0, deadline - time.monotonic())):
            raise Unreachable(f"topic {self.name} could not be read to its end in time: {self.problem or 'it is long'}")

    @staticmethod
    def _new_view() -> RegistryView:
        state = RegistryState()
        return RegistryView(state, SchemaParser(state))

    def _run(self) -> None:
        """Read the topic until `close`, starting again from the beginning after each error."""
        while not self._stops.is_set():
            try:
                self._read()
            except OffsetOutOfRange as error:
                logger.warning("the schemas are read again from the beginning: %s", error)
            except MoldauError as error:
                self._report(str(error))
                self._stops.wait(RETRY_S)
            except Exception:
                logger.exception("the schemas are read again from the beginning")
                self._stops.wait(RETRY_S)

    def _report(self, problem: str) -> None:
        """Store the current read problem, and log it if it is new. An empty string means that there is none."""
        if problem and problem != self.problem:
            logger.warning("topic %s cannot be read: %s", self.name, problem)
        self.problem = problem

    def _read(self) -> None:
        """Replay the topic into a new view until an error or `close`. Publish the view once it has caught up."""
        key = self.name, 0
        view = self._new_view()
        with BulkReader(self._connection, max_wait_ms=MAX_WAIT_MS) as reader:
            start = reader.offsets([key], EARLIEST)
            end = reader.offsets([key], LATEST, with_open=True)[key]
            reader.seek(start)
            position = start[key]
            if position >= end:
                self._publish(view, position)
            while not self._stops.is_set():
                for part in reader.read(MAX_WAIT_MS / 1000):
                    for record in part.records():
                        view.state.replay(record.key, record.value, record.timestamp)
                    position = part.next_position
                self._report(reader.problem)
                position = max(position, reader.positions[key])  # skip transaction markers
                if position >= end or self.view is view:
                    self._publish(view, position)

    def _publish(self, view: RegistryView, position: int) -> None:
        """Make `view` the current view, and wake the threads that wait for a position."""
        with self._moved:
            self.view = view
            if position != self.position:
                self.position = position
                self._moved.notify_all()

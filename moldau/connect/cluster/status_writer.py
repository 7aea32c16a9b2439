"""Publishes the statuses of this worker's tasks and connectors to the status topic.

If the topic's last record for a key differs from this worker's status, the status is written again. That happens if the
write was lost, or if a late write from the task's previous worker followed it. Writing again makes the correct status
the last record, so compaction keeps it.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Iterable, Mapping

import msgspec
from confluent_kafka import KafkaError, KafkaException, Message
from msgspec import structs

from moldau.client.config import Connection
from moldau.client.diagnostics.tenant_limits import with_limit_note
from moldau.client.net.tls_renewal import RenewedClient
from moldau.connect.cluster.config_state import TopicRecord
from moldau.connect.cluster.status_state import Status, StatusDetails, StatusState
from moldau.connect.runtime.tasks import TaskState
from moldau.connect.runtime.views import StorageUnavailable

logger = logging.getLogger("moldau.connect")

# The minimum interval between two records of a key, because counters change all the time. A change of state is written
# at once.
_REPEAT_S = 2.0
_DELIVERY_TIMEOUT_MS = 10_000


class StatusWriter:
    """Writes to the status topic. Only one thread may call `publish` and `send`; any may call `send_and_wait`."""

    def __init__(self, connection: Connection, topic: str, member: str) -> None:
        self._connection = connection
        self._topic = topic
        self._member = member
        self._timeout_s = connection.timeout_s
        settings = {
            "partitioner": "murmur2_random",
            # Idempotence is off, because its errors can be fatal. One request in flight keeps the records in order.
            "enable.idempotence": False,
            "max.in.flight": 1,
            "acks": "all",
            "allow.auto.create.topics": False,  # the broker would create the topic without compaction
            "linger.ms": 0,
            "message.timeout.ms": _DELIVERY_TIMEOUT_MS,
            "reconnect.backoff.max.ms": 1000,
        }
        self._producers = RenewedClient(connection.settings, lambda: connection.producer(settings))
        self._written: dict[str, Status] = {}  # the last status written for each key, until the key is released
        # When each key was last sent. An entry delays repeated writes of its key, and expires after `_REPEAT_S`.
        self._sent_s: dict[str, float] = {}
        self._is_failing = False

    def publish(self, state: StatusState, owned: Mapping[str, Status], ending: Iterable[str] = ()) -> None:
        """Write this worker's statuses to the status topic.

        `owned` has the statuses by record key. If this worker no longer owns a key, the status UNASSIGNED is written.
        The keys in `ending` are an exception, because their tasks may still be stopping.
        """
        now_s = time.monotonic()
        self._sent_s = {key: sent_s for key, sent_s in self._sent_s.items() if now_s - sent_s < _REPEAT_S}
        for key, status in owned.items():
            # Several workers may each load a connector of the same name from a file. For such a connector, compare only
            # with this worker's own record.
            stored = state.written_by(key, self._member) if status.moldau.is_file else state.latest(key)
            if self._has_changed(key, status) or (stored != status and key not in self._sent_s):
                self._write(key, status)
        for key in self._written.keys() - {*owned, *ending}:
            last = self._written[key]
            latest = state.latest(key)
            is_own = last.moldau.is_file or (latest is not None and latest.moldau.member == self._member)
            if last.state is not TaskState.UNASSIGNED and (is_own or key in self._sent_s):
                released = StatusDetails(self._member, is_file=last.moldau.is_file)
                self._write(key, structs.replace(last, state=TaskState.UNASSIGNED, trace=None, moldau=released))
            elif key not in self._sent_s:
                if latest is not None and latest.is_held([self._member]):  # the UNASSIGNED record was lost
                    self._write(key, last)
                else:
                    del self._written[key]
        self._producers.get().poll(0)

    def send(self, records: Iterable[TopicRecord]) -> None:
        """Send records without waiting, skipping keys that were just sent. The caller must resend lost records."""
        for key, value in records:
            if key not in self._sent_s:
                self._produce(key, value)

    def send_and_wait(self, records: Iterable[TopicRecord]) -> None:
        """Send records and wait for their delivery. Raise StorageUnavailable if any is not delivered."""
        results: list[KafkaError | None] = []
        records = list(records)
        producer = self._producers.get()
        for key, value in records:
            producer.produce(self._topic, value, key, on_delivery=lambda error, _: results.append(error))
        deadline = time.monotonic() + self._timeout_s
        while len(results) < len(records) and time.monotonic() < deadline:
            producer.poll(0.01)
        if len(results) < len(records) or any(results):
            why = next((error.str() for error in results if error), "timed out")
            raise StorageUnavailable(f"cannot write to topic {self._topic}: {why}")

    def close(self, timeout_s: float) -> None:
        producer = self._producers.get()
        producer.flush(timeout_s)
        producer.purge()
        producer.flush(0)

    def _has_changed(self, key: str, status: Status) -> bool:
        return key not in self._written or _without_activity(self._written[key]) != _without_activity(status)

    def _write(self, key: str, status: Status) -> None:
        self._written[key] = status
        self._produce(key, msgspec.json.encode(status))

    def _produce(self, key: str, value: bytes | None) -> None:
        self._sent_s[key] = time.monotonic()
        try:
            self._producers.get().produce(self._topic, value, key, on_delivery=self._delivered)
        except (BufferError, KafkaException) as error:
            self._report(str(error))

    def _delivered(self, error: KafkaError | None, _message: Message) -> None:
        if error is None:
            self._is_failing = False
        elif error.code() not in (KafkaError._PURGE_QUEUE, KafkaError._PURGE_INFLIGHT):
            self._report(error.str())

    def _report(self, why: str) -> None:
        """Log a write failure, unless the previous write failed too."""
        if not self._is_failing:
            logger.warning("cannot write to topic %s: %s", self._topic, with_limit_note(self._connection, why))
        self._is_failing = True


def _without_activity(status: Status) -> Status:
    """Return the status without its counters and errors, which change all the time."""
    snapshots = [structs.replace(request, rows=0) for request in status.moldau.snapshots]
    details = structs.replace(status.moldau, records=0, skipped=0, errors=[], snapshots=snapshots)
    return structs.replace(status, moldau=details)

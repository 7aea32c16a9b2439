"""Writes changes to the config topic. Any worker may write, so no request is forwarded to the leader.

    take the shared transactional id -> read the topic to its end -> decide -> write, commit -> read back

Taking the transactional id fences its previous holder, so a commit succeeds only if nobody has written since the state
was read. A writer that was fenced reads the state again and starts over. A worker that wakes from a pause therefore
cannot write an outdated decision.

If writers kept fencing each other, none would commit. A worker therefore writes all its waiting changes in one
transaction. A fenced worker also waits before it retries, so that the other writer has time to finish.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from moldau.client.config import Connection
from moldau.client.producer.bulk_producer import BulkProducer
from moldau.connect.cluster.config_state import ConfigState, TopicRecord
from moldau.connect.cluster.membership import Membership
from moldau.connect.cluster.topic_log import TopicLog
from moldau.connect.runtime.views import StorageUnavailable
from moldau.core.base.backoff import Backoff
from moldau.core.base.errors import ConfigError, ErrorCode, KafkaError, MoldauError

_TRANSACTION_TIMEOUT_MS = 10_000
_CONTENTION_S = 30.0  # how long a writer retries while others fence it
# These errors mean that another writer has aborted the transaction, or is aborting it.
_FENCED = frozenset(
    {
        ErrorCode.PRODUCER_FENCED,
        ErrorCode.INVALID_PRODUCER_EPOCH,
        ErrorCode.INVALID_TXN_STATE,
        ErrorCode.CONCURRENT_TRANSACTIONS,
    }
)

Decision = Callable[[ConfigState], Sequence[TopicRecord]]


def writer_id(group: str) -> str:
    """Return the transactional id for writing the config topic. Kafka Connect's leader uses the same id."""
    return f"connect-cluster-{group}"


@dataclass(eq=False)
class _Change:
    decide: Decision
    subject: str
    as_leader: bool
    deadline: float
    needs_own_transaction: bool = False
    is_done: bool = False
    error: BaseException | None = None


class ConfigStore:
    """Writes changes to the config topic in transactions. Thread-safe."""

    def __init__(self, connection: Connection, group: str, log: TopicLog[ConfigState], membership: Membership) -> None:
        self._connection = connection
        self._group = group
        self._log = log
        self._membership = membership
        self._turn = threading.Condition()
        self._waiting: list[_Change] = []
        self._is_writing = False
        self._backoff = Backoff(0.02, 1.0)

    def write(self, decide: Decision, subject: str = "", *, as_leader: bool = False) -> None:
        """Call `decide` with the current state, and write the records that it returns to the config topic.

        Exceptions from `decide` propagate. Raise ConfigError if a record is too large, and StorageUnavailable if the
        write fails otherwise. After a successful write, every worker that reads the topic to its end sees the records.

        `decide` may be called several times, on any thread. With `as_leader`, it is called only if this worker is still
        the leader.

        `subject` must name the affected connector, if any. Changes for different connectors may share a transaction.
        Their `decide` functions then all see the state from before that transaction.
        """
        change = _Change(decide, subject, as_leader, time.monotonic() + _CONTENTION_S)
        with self._turn:
            self._waiting.append(change)
        while batch := self._take_turn(change):
            try:
                self._attempt(batch)
            finally:
                with self._turn:
                    self._waiting = [other for other in self._waiting if not other.is_done]
                    self._is_writing = False
                    self._turn.notify_all()
        if change.error is not None:
            raise change.error

    def _take_turn(self, awaited: _Change) -> list[_Change]:
        """Wait until no other thread is writing, and return the oldest waiting change for each connector.

        If the oldest change needs its own transaction, return only that change. Return an empty list once the `awaited`
        change is done.
        """
        with self._turn:
            self._turn.wait_for(lambda: awaited.is_done or not self._is_writing)
            if awaited.is_done:
                return []
            self._is_writing = True
            if self._waiting[0].needs_own_transaction:
                return self._waiting[:1]
            oldest: dict[str, _Change] = {}
            for change in self._waiting:
                oldest.setdefault(change.subject, change)
            return list(oldest.values())

    def _attempt(self, batch: Sequence[_Change]) -> None:
        """Try once to write the changes. Mark each as done, or leave it waiting if it can be retried."""
        began_s = time.monotonic()
        try:
            self._write_once(batch)
        except KafkaError as error:
            if error.code in _FENCED:
                _finish([change for change in batch if time.monotonic() > change.deadline], self._not_stored(error))
                time.sleep(time.monotonic() - began_s + self._backoff.failed())
            elif error.code != ErrorCode.MESSAGE_TOO_LARGE:
                _finish(batch, self._not_stored(error))
            elif len(batch) == 1:
                _finish(batch, ConfigError(f"the change exceeds the record size limit of topic {self._log.name}"))
            else:
                for change in batch:
                    change.needs_own_transaction = True
        except Exception as error:  # noqa: BLE001 - raised on the threads that wait for these changes
            _finish(batch, error)
        else:
            _finish(batch, None)
            self._backoff.succeeded()

    def _write_once(self, batch: Sequence[_Change]) -> None:
        """Fence other writers, read the current state, and commit the changes in one transaction."""
        if not self._membership.is_member:
            raise StorageUnavailable(f"this worker is not in group {self._group}: {self._membership.problem}")
        producer = BulkProducer(self._connection, writer_id(self._group), _TRANSACTION_TIMEOUT_MS)
        try:
            try:
                # Connect before `open`, to shorten the time in which another writer can fence this producer.
                producer.connect(self._log.name)
                producer.open()
                state = self._log.read_to_end(with_open=True)
                if any(change.as_leader for change in batch):
                    # Refresh the members after fencing, so that the leadership check below is up to date.
                    self._membership.describe()
            except (MoldauError, OSError) as error:
                raise (error if isinstance(error, KafkaError) else self._not_stored(error)) from None
            due = [change for change in batch if not change.as_leader or self._membership.leads]
            if records := [record for change in due for record in _decided(change, state)]:
                self._commit(producer, records)
        finally:
            with suppress(MoldauError, OSError):
                producer.close()

    def _commit(self, producer: BulkProducer, records: Sequence[TopicRecord]) -> None:
        """Write and commit the records, then wait until this worker has read them back."""
        topic = self._log.name
        is_committed = False
        try:
            for key, value in records:
                if value is None:
                    producer.delete(topic, key.encode())
                else:
                    producer.append(topic, key.encode(), [value])
            producer.commit()
            is_committed = True
            self._log.read_to_end(with_open=True)
        except (MoldauError, OSError) as error:
            if is_committed:
                raise StorageUnavailable(f"the change is stored, but not in effect yet: {error}") from None
            if isinstance(error, KafkaError) and error.code in {*_FENCED, ErrorCode.MESSAGE_TOO_LARGE}:
                raise
            raise StorageUnavailable(f"it is unknown whether the change is in topic {topic}: {error}") from None

    def _not_stored(self, error: BaseException) -> StorageUnavailable:
        return StorageUnavailable(f"the change was not stored in topic {self._log.name}: {error}")


def _decided(change: _Change, state: ConfigState) -> Sequence[TopicRecord]:
    """Return the records for a change. If its `decide` raises, fail only that change and return none."""
    try:
        return change.decide(state)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - raised on the thread that waits for this change
        _finish([change], error)
        return []


def _finish(changes: Sequence[_Change], error: BaseException | None) -> None:
    """Mark the pending writes to the config topic as done. `error` is None if they succeeded."""
    for change in changes:
        if not change.is_done:
            change.error = error
            change.is_done = True

"""Changes the config topic. Any worker may, so no request is forwarded.

    take the shared transactional id -> read the topic to its end -> decide -> write, commit -> read back

Taking the id fences whoever has it, so a commit succeeds only if nobody has written since the state was read. A writer
that was fenced decides again. A worker that wakes from a pause therefore cannot write an outdated decision.

Writers that keep fencing each other would starve. So a worker writes all its waiting changes in one transaction, and
after it was fenced it writes nothing until the other has had time to finish.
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
# The transaction was aborted by the next writer, or is being aborted.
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
    """The transactional id of Kafka Connect's leader."""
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
    """Thread-safe."""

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
        """Write what `decide` returns. Raises what it raises, StorageUnavailable.

        `decide` may be called several times, on any thread. It does not see the changes of other subjects that share
        its transaction, so `subject` must name the connector that it is about, if any. With `as_leader`, it is
        called only if this worker still leads.

        When this returns, every worker that reads the topic to its end sees the records.
        """
        change = _Change(decide, subject, as_leader, time.monotonic() + _CONTENTION_S)
        with self._turn:
            self._waiting.append(change)
        while batch := self._take_turn(change):
            try:
                self._attempt(batch)
            finally:
                with self._turn:
                    self._waiting = [each for each in self._waiting if not each.is_done]
                    self._is_writing = False
                    self._turn.notify_all()
        if change.error is not None:
            raise change.error

    def _take_turn(self, own: _Change) -> list[_Change]:
        """The oldest change of each subject; nothing once `own` is done."""
        with self._turn:
            self._turn.wait_for(lambda: own.is_done or not self._is_writing)
            if own.is_done:
                return []
            self._is_writing = True
            if self._waiting[0].needs_own_transaction:
                return self._waiting[:1]
            oldest: dict[str, _Change] = {}
            for each in self._waiting:
                oldest.setdefault(each.subject, each)
            return list(oldest.values())

    def _attempt(self, batch: Sequence[_Change]) -> None:
        began_s = time.monotonic()
        try:
            self._write_once(batch)
        except KafkaError as error:
            if error.code in _FENCED:
                _finish([each for each in batch if time.monotonic() > each.deadline], self._not_stored(error))
                time.sleep(time.monotonic() - began_s + self._backoff.failed())
            elif error.code != ErrorCode.MESSAGE_TOO_LARGE:
                _finish(batch, self._not_stored(error))
            elif len(batch) == 1:
                _finish(batch, ConfigError(f"the change is larger than a record of topic {self._log.name} may be"))
            else:
                for each in batch:
                    each.needs_own_transaction = True
        except Exception as error:  # noqa: BLE001 - raised on the threads that wait for these changes
            _finish(batch, error)
        else:
            _finish(batch, None)
            self._backoff.succeeded()

    def _write_once(self, batch: Sequence[_Change]) -> None:
        if not self._membership.is_member:
            raise StorageUnavailable(f"this worker is not in group {self._group}: {self._membership.problem}")
        producer = BulkProducer(self._connection, writer_id(self._group), _TRANSACTION_TIMEOUT_MS)
        try:
            try:
                producer.connect(self._log.name)  # first: from `open` to the commit, any other writer fences this one
                producer.open()
                state = self._log.read_to_end(with_open=True)
                if any(each.as_leader for each in batch):
                    self._membership.describe()  # after the previous writer was fenced, so it is not outdated either
            except (MoldauError, OSError) as error:
                raise (error if isinstance(error, KafkaError) else self._not_stored(error)) from None
            due = [each for each in batch if not each.as_leader or self._membership.leads]
            if records := [record for each in due for record in _decided(each, state)]:
                self._commit(producer, records)
        finally:
            with suppress(MoldauError, OSError):
                producer.close()

    def _commit(self, producer: BulkProducer, records: Sequence[TopicRecord]) -> None:
        topic, is_committed = self._log.name, False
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
    """A change that is rejected is done, whatever becomes of the others."""
    try:
        return change.decide(state)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - raised on the thread that waits for this change
        _finish([change], error)
        return []


def _finish(changes: Sequence[_Change], error: BaseException | None) -> None:
    for each in changes:
        if not each.is_done:
            each.error, each.is_done = error, True

"""Changes the config topic. Any worker may, so no request is forwarded.

    take the shared transactional id -> read the topic to its end -> decide -> write, commit -> read back

Taking the id fences whoever has it, so a commit succeeds only if nobody has written since the state was read. A writer
that was fenced decides again. A worker that wakes from a pause therefore cannot write an outdated decision.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress

from moldau.client.config import Connection
from moldau.client.producer.bulk_producer import BulkProducer
from moldau.connect.cluster.config_state import ConfigState, TopicRecord
from moldau.connect.cluster.membership import Membership
from moldau.connect.cluster.topic_log import TopicLog
from moldau.connect.runtime.views import StorageUnavailable
from moldau.core.base.errors import ConfigError, ErrorCode, KafkaError, MoldauError
from moldau.worker.backoff import Backoff

_TRANSACTION_TIMEOUT_MS = 10_000
_CONTENTION_S = 30.0  # how long a writer retries while others fence it
# The transaction was aborted by the next writer.
_FENCED = frozenset({ErrorCode.PRODUCER_FENCED, ErrorCode.INVALID_PRODUCER_EPOCH, ErrorCode.INVALID_TXN_STATE})

Decision = Callable[[ConfigState], Sequence[TopicRecord]]


def writer_id(group: str) -> str:
    """The transactional id of Kafka Connect's leader."""
    return f"connect-cluster-{group}"


class ConfigStore:
    """Thread-safe."""

    def __init__(self, connection: Connection, group: str, log: TopicLog[ConfigState], membership: Membership) -> None:
        self._connection = connection
        self._group = group
        self._log = log
        self._membership = membership
        self._writing = threading.Lock()

    def write(self, decide: Decision) -> None:
        """Write what `decide` returns, which may be called several times. Raises what it raises, StorageUnavailable.

        When this returns, every worker that reads the topic to its end sees the records.
        """
        deadline, backoff = time.monotonic() + _CONTENTION_S, Backoff(0.02, 0.5)
        while True:
            try:
                with self._writing:
                    self._write_once(decide)
                return
            except KafkaError as error:
                if error.code == ErrorCode.MESSAGE_TOO_LARGE:
                    raise ConfigError(f"the change is larger than a record of topic {self._log.name} may be") from None
                if error.code not in _FENCED or time.monotonic() > deadline:
                    raise self._not_stored(error) from None
            time.sleep(backoff.failed())

    def _write_once(self, decide: Decision) -> None:
        if not self._membership.is_member:
            raise StorageUnavailable(f"this worker is not in group {self._group}: {self._membership.problem}")
        producer = BulkProducer(self._connection, writer_id(self._group), _TRANSACTION_TIMEOUT_MS)
        try:
            try:
                producer.open()
                state = self._log.read_to_end(with_open=True)
            except (MoldauError, OSError) as error:
                raise (error if isinstance(error, KafkaError) else self._not_stored(error)) from None
            if records := decide(state):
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

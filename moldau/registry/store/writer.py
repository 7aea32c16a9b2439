"""Writes the leader's records to the topic, one transaction per request.

All leaders use the same transactional id, so each new leader fences the previous one.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from confluent_kafka import KafkaError, KafkaException

from moldau.client.config import Connection
from moldau.core.base.errors import MoldauError
from moldau.core.protocol.stored.schemas import SchemasRecord
from moldau.registry.errors import TOO_LARGE, RegistryError

TRANSACTION_MS = 10_000
LINGER_MS = 0


class NotWritten(MoldauError):
    """None of the records was written."""


class WriteOutcomeUnknown(MoldauError):
    """The writer is unusable, and it is unknown whether its last records were written."""


class SchemasWriter:
    """Writes records in transactions. It is not thread-safe.

    Creating a writer fences the previous one, and raises KafkaException if that fails.
    """

    def __init__(self, connection: Connection, topic: str, transactional_id: str) -> None:
        self._topic = topic
        self._timeout_s = connection.timeout_s
        settings = {
            "transactional.id": transactional_id,
            "transaction.timeout.ms": TRANSACTION_MS,
            "message.timeout.ms": TRANSACTION_MS,
            "linger.ms": LINGER_MS,
            "compression.type": "none",
            "allow.auto.create.topics": False,  # a mirror may be about to replace a deleted topic
        }
        self._producer = connection.producer(settings)
        self._producer.init_transactions(self._timeout_s)

    def write(self, records: Sequence[SchemasRecord]) -> int:
        """Write the records in one transaction, and return the offset of the last record.

        Raise NotWritten or WriteOutcomeUnknown on failure, or RegistryError if a record is too large.
        """
        offsets: list[int] = []
        failures: list[KafkaError] = []

        def delivered(error: KafkaError | None, message: Any) -> None:
            if error is None:
                offsets.append(message.offset())
            else:
                failures.append(error)

        try:
            self._producer.begin_transaction()
            for record in records:
                self._producer.produce(self._topic, record.value, record.key, partition=0, on_delivery=delivered)
            self._commit()
        except KafkaException as error:
            self._abort(failures[0] if failures else error.args[0])
        return max(offsets)

    def _commit(self) -> None:
        """Commit the transaction, with two retries for retriable errors such as a timeout."""
        for _ in range(2):
            try:
                self._producer.commit_transaction(self._timeout_s)
                return
            except KafkaException as error:
                if not error.args[0].retriable():
                    raise
        self._producer.commit_transaction(self._timeout_s)

    def _abort(self, error: KafkaError) -> None:
        """Abort the transaction after `error`, and always raise.

        Raise WriteOutcomeUnknown if the records may have been written. Otherwise raise NotWritten, or RegistryError if
        a record is too large.
        """
        try:
            self._producer.abort_transaction(self._timeout_s)
        except KafkaException as other:
            why = other.args[0].str() if other.args[0].fatal() else error.str()
            if error.code() == KafkaError.OUT_OF_ORDER_SEQUENCE_NUMBER:
                # This error means that the log has lost records, for example after a restore. Although the abort
                # failed, nothing was written: a transaction with a rejected record is never committed.
                raise NotWritten("the topic no longer has this writer's earlier records") from None
            raise WriteOutcomeUnknown(why) from None
        if error.code() == KafkaError.MSG_SIZE_TOO_LARGE:
            why = f"The schema exceeds the maximum record size of topic {self._topic}: {error.str()}"
            raise RegistryError(TOO_LARGE, why)
        raise NotWritten(error.str())

"""Finds the records that the broker will never accept.

The broker rejects a whole batch if one record is invalid, and that aborts the transaction. When the work is repeated,
the records of that batch are sent one by one. A record that is rejected even on its own is reported as failed, and is
not sent again. If the batch may just have been too large, smaller batches are tried first.

Delivery reports double the cost of writing, so they are requested only for a while after a failure.
"""

from __future__ import annotations

from collections import OrderedDict

from confluent_kafka import KafkaError, Message

from moldau.streams.execution.error_handling import Headers
from moldau.streams.runtime.writing.oversized_records import OversizedRecords

PERMANENT = frozenset(
    {
        KafkaError.MSG_SIZE_TOO_LARGE,
        KafkaError.RECORD_LIST_TOO_LARGE,
        KafkaError.INVALID_TIMESTAMP,
        KafkaError.INVALID_RECORD,
    }
)
_REMEMBERED_MAX = 200_000
_WATCHED_COMMITS = 100


def fingerprint(topic: str | None, key: object, value: object) -> int:
    return hash((topic, key or None, value or None))


def with_headers(record: int, headers: Headers | None) -> int:
    """Combine a record's hash with the total size of its headers.

    `record` is a hash that does not cover the headers, because delivery reports lack them. Only the headers' size is
    added here. Their contents, such as a trace id, may change when the record is produced again.
    """
    return hash((record, sum(len(name) + len(value or b"") for name, value in headers or ())))


class RejectedRecords:
    """Remembers which records the broker has rejected. This survives a restart of the process's Kafka clients.

    `suspects` has the records of rejected batches. `rejected` has the records that also failed when sent alone.
    `findings` grows with each new entry, so that a caller can tell whether an attempt has revealed anything.
    """

    def __init__(self) -> None:
        # The records of rejected batches, any of which may be invalid. Maps a record's fingerprint to the reason for
        # the rejection.
        self.suspects: OrderedDict[int, str] = OrderedDict()
        # The reason for each rejection, keyed by the result of `with_headers` and the timestamp.
        self.rejected: OrderedDict[tuple[int, int | None], str] = OrderedDict()
        self.findings = 0
        self.size_limited_topics: set[str] = set()  # the topics that have rejected a batch as too large
        self.batch_settings: dict[str, int] = {}  # the batch settings for this session's producers
        # Predicts which records of this session are too large for their topic.
        self.oversized = OversizedRecords((), lambda _: None, {})
        self._last: KafkaError | None = None
        self._watched_commits = 0

    @property
    def needs_reports(self) -> bool:
        return bool(self._watched_commits or self.suspects)

    def transaction_failed(self) -> None:
        self._watched_commits = _WATCHED_COMMITS

    def use_batch_settings(self, settings: dict[str, int]) -> None:
        """Set the batch settings for the next producers. If the settings are new, clear `suspects`.

        `suspects` holds the records of rejected batches, which are normally resent one by one. That takes too long for
        a transaction, and may be unnecessary: the broker may accept the records in smaller batches.
        """
        if settings != self.batch_settings:
            # Forgetting the suspects is safe, because the broker will reject an invalid record again.
            self.suspects.clear()
        self.batch_settings = settings

    def committed(self) -> None:
        self._watched_commits = max(0, self._watched_commits - 1)
        self.oversized.committed()

    def delivered(self, error: KafkaError | None, message: Message) -> None:
        """Handle a delivery report. If the record's batch was permanently rejected, add the record to `suspects`."""
        if error is not None and error.code() in PERMANENT:
            self._last = error
            if error.code() == KafkaError.MSG_SIZE_TOO_LARGE:
                self.size_limited_topics.add(message.topic() or "")
            record = fingerprint(message.topic(), message.key(), message.value())
            self.findings += record not in self.suspects
            self.suspects[record] = error.str()
            if len(self.suspects) > _REMEMBERED_MAX:
                self.suspects.popitem(last=False)

    def take_error(self) -> KafkaError | None:
        """Return and clear the last rejection, if there is one."""
        error = self._last
        self._last = None
        return error

    def reason(self, record: int, timestamp: int | None) -> str | None:
        """Return why the broker has rejected a record, or None if it has not. `record` comes from `with_headers`."""
        return self.rejected.get((record, timestamp)) or self.rejected.get((record, None))

    def reject(self, record: int, timestamp: int | None, error: KafkaError) -> None:
        """Remember that the broker rejected a record even when it was sent alone."""
        self.findings += 1
        self.rejected[record, timestamp if error.code() == KafkaError.INVALID_TIMESTAMP else None] = error.str()
        if len(self.rejected) > _REMEMBERED_MAX:
            self.rejected.popitem(last=False)

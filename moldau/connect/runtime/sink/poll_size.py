"""Chooses how many records a sink task reads at once.

A transaction takes several round trips, during which the database stores nothing. A fast sink therefore gains from
larger batches. A slow sink gains nothing, and could exceed `max.poll.interval.ms`. Large records also slow a batch
down.
"""

from __future__ import annotations

from collections.abc import Iterator

from confluent_kafka import Message

_USUAL_RECORDS = 5000
_MOST_RECORDS = 20_000
_SMALL_READ_RECORDS = 50
_ENOUGH_BYTES = 4 << 20  # a batch stops growing when its values reach this size, unless max.poll.records is set
# The number of batches that stay small after a bad record. To find a bad record, the sink has to write its batch
# several times, which is expensive for a large batch.
_BATCHES_AFTER_REJECTION = 100
_FAST_RECORD_S = 20e-6
# The number of consecutive fast batches before the size grows. One fast batch is not enough: the time that the target
# needs for a batch shows only in the measurement of the next batch.
_FAST_BATCHES = 3


class PollSize:
    """Enlarges a sink's batches while the sink writes them quickly.

    `configured` is the value of `max.poll.records`. If it is set, the size never changes.
    """

    def __init__(self, configured: int | None) -> None:
        self._configured = None if configured is None else max(configured, 1)
        self._fast_batches = 0
        self._skipped = 0
        self._small_batches_left = 0

    @property
    def records(self) -> int:
        may_grow = self._fast_batches >= _FAST_BATCHES and not self._small_batches_left
        return self._configured or (_MOST_RECORDS if may_grow else _USUAL_RECORDS)

    def steps(self, messages: list[Message], *, in_small_reads: bool = False) -> Iterator[int]:
        """Yield how many more messages to read, until the batch is large enough or a read returns too few.

        The caller must append the messages that it reads to `messages` before the next iteration. With
        `in_small_reads`, each read is so small that its messages are still in the CPU's cache afterwards.
        """
        step = self._configured or _USUAL_RECORDS
        size_bytes = 0
        counted = 0  # the number of messages in `size_bytes`
        limit = self.records
        for end in range(step, limit + 1, step):
            wanted = len(messages)
            while len(messages) == wanted < end:
                wanted = min(wanted + _SMALL_READ_RECORDS, end) if in_small_reads else end
                yield wanted - len(messages)
                if end < limit and len(messages) == wanted:
                    size_bytes += sum(map(len, filter(None, map(Message.value, messages[counted:]))))
                    counted = wanted
            if len(messages) < end or size_bytes >= _ENOUGH_BYTES:
                return

    def note_batch(self, rows: int, seconds: float, skipped: int = 0) -> None:
        """Note how fast a batch was written, which decides the size of the next batches.

        `rows` is the number of records in the batch. Only batches that were decoded in bulk may count as fast, so
        pass 0 for any other batch. `skipped` is the total number of bad records that the task has skipped.
        """
        has_rejected = skipped > self._skipped
        self._skipped = skipped
        self._small_batches_left = _BATCHES_AFTER_REJECTION if has_rejected else max(self._small_batches_left - 1, 0)
        if not rows or seconds >= max(rows, _USUAL_RECORDS) * _FAST_RECORD_S:
            self._fast_batches = 0
        elif rows >= _USUAL_RECORDS:  # A smaller batch shows only that the backlog has ended for now.
            self._fast_batches += 1

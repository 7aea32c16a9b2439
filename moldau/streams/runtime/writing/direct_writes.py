"""Decides which records `DirectProducer` writes, and which are left to librdkafka.

Changelogs, small outputs and the rows of tables are cheaper with `DirectProducer`. librdkafka is faster for other large
outputs, because it sends them on another thread. Moving a topic from one to the other needs a new producer epoch, so it
must be rare.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import replace

from moldau.client.config import Connection
from moldau.client.producer.batch_limit import DEFAULT_BYTES
from moldau.client.producer.direct_producer import Batches, DirectProducer, supports_settings
from moldau.client.producer.open_batch import RecordTuple
from moldau.core.base.errors import MoldauError
from moldau.streams.errors import WriteFailed
from moldau.streams.runtime.writing.output_buffer import OutputBuffer

logger = logging.getLogger("moldau.streams")

# Direct writes resume after a number of small transactions in a row. The number doubles each time, and falls by one
# with each direct transaction. These are its limits.
RESUME_COMMITS_MIN = 10
_RESUME_COMMITS_MAX = 1000
_MARKERS_S = 0.5


def small_transaction_bytes(settings: Mapping[str, object], batch_settings: Mapping[str, int]) -> int:
    """Return the size below which a transaction fits into one batch, or 0 if the settings need librdkafka."""
    merged = {**batch_settings, **settings}
    limits = [str(merged.get(name, DEFAULT_BYTES)) for name in ("batch.size", "message.max.bytes")]
    is_supported = supports_settings(settings) and all(map(str.isdecimal, limits))
    return min(DEFAULT_BYTES, *map(int, limits)) if is_supported else 0


class DirectWrites:
    """Writes records directly. librdkafka must not write to their partitions in the same producer epoch."""

    def __init__(self, connection: Connection, transactional_id: str, group: str) -> None:
        self._connection = connection
        self._transactional_id = transactional_id
        self._group = group
        self._producer: DirectProducer | None = None
        self.has_written = False  # whether records were written directly in this epoch
        self._small_commits = 0
        self._resume_commits = RESUME_COMMITS_MIN

    @property
    def allows_abort(self) -> bool:
        """Whether EndTxn may abort the open transaction. Otherwise the next producer or the timeout aborts it."""
        return self._producer is None or not self._producer.may_be_writing

    def write(
        self,
        records: Sequence[RecordTuple],
        outputs: OutputBuffer,
        changelogs: Batches,
        send_offsets: Callable[[], None],
        timeout_s: float,
    ) -> bool:
        """Write the records and call `send_offsets`. Raise WriteFailed if a record could not be written.

        Do nothing and return False if librdkafka must write them, for example to have a topic created.
        """
        if not (records or outputs.topics or changelogs):
            send_offsets()
            return True
        if self._producer is None:
            self._producer = self._new_producer(timeout_s)
            try:
                self._producer.open(
                    {record[0] for record in records} | {topic for topic, _ in changelogs} | outputs.topics.keys()
                )
            except (MoldauError, OSError) as error:
                logger.debug("librdkafka writes the records: %s", error)
                return False
        try:
            if (counts := self._producer.partition_counts(outputs.topics.keys())) is None:
                return False
            partitioned = self._producer.partition(records, {**outputs.batches(counts), **changelogs})
            if partitioned is None:
                return False
            self.has_written = True
            self._producer.write(partitioned, send_offsets)
        except (MoldauError, OSError) as error:
            raise WriteFailed(str(error)) from error
        return True

    def count_direct_commit(self) -> None:
        """Count a transaction in which librdkafka has written no record."""
        self._resume_commits = max(RESUME_COMMITS_MIN, self._resume_commits - 1)

    def count_indirect_commit(self, *, is_small: bool) -> None:
        """Count a transaction whose output librdkafka has written."""
        self._small_commits = self._small_commits + 1 if is_small else 0

    def resume_if_due(self) -> bool:
        """Return whether direct writes resume now. The caller must then start a new epoch."""
        if self._small_commits < self._resume_commits:
            return False
        self._resume_commits = min(2 * self._resume_commits, _RESUME_COMMITS_MAX)
        return True

    def await_markers(self) -> None:
        """Wait briefly for the last transaction's markers. A new librdkafka producer would back off much longer."""
        with suppress(MoldauError, OSError), closing(self._new_producer(_MARKERS_S)) as producer:
            producer.await_markers()

    def end_epoch(self) -> None:
        """Close the connections, and forget the producer's epoch."""
        if self._producer is not None:
            self._producer.close()
        self._producer = None
        self.has_written = False
        self._small_commits = 0

    def _new_producer(self, timeout_s: float) -> DirectProducer:
        return DirectProducer(replace(self._connection, timeout_s=timeout_s), self._transactional_id, self._group)

"""Keeps a sink from storing duplicates when a change data capture (CDC) source sends rows again.

A CDC source sometimes reads rows again on its own, for example after a migration. It marks them as repeated.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Sequence

from confluent_kafka import Message

from moldau.client.consumer.headers import Headers
from moldau.core.base.log_limiter import LogLimiter
from moldau.serialization.changes.snapshot_command import snapshot_command
from moldau.serialization.repeated_records import CARRIER, REPEATED_HEADER, REPEATED_TABLE

logger = logging.getLogger("moldau.connect")


class RepeatedRows:
    """Finds and counts the repeated rows that a sink must skip, during one run of a task.

    `is_taken(topic)` returns whether the sink accepts that topic's repeated rows. Repeated rows without a key are
    always skipped. Records with the `CARRIER` header are skipped unless `takes_truncates(topic)` is true.
    """

    def __init__(
        self,
        connector: str,
        is_taken: Callable[[str], bool],
        counts: Counter[str],
        *,
        takes_truncates: Callable[[str], bool] = lambda _topic: False,
    ) -> None:
        self._takes_truncates = takes_truncates
        self._connector = connector
        self._is_taken = is_taken
        self._counts = counts
        self._warnings = LogLimiter(logger)

    def skipped(self, messages: Sequence[Message], headers: Sequence[Headers]) -> dict[int, str]:
        """Return a dict whose keys are the indexes of the messages to skip.

        The value is the message's topic if the row comes from re-reading a whole table, and "" otherwise.
        """
        skipped = {}
        for index, of_message in enumerate(headers) if any(headers) else ():
            for header in of_message:
                if header[0] == REPEATED_HEADER:
                    topic = messages[index].topic() or ""
                    if header == CARRIER and self._takes_truncates(topic):
                        continue
                    if header == CARRIER or messages[index].key() is None or not self._is_taken(topic):
                        skipped[index] = topic if header == REPEATED_TABLE else ""
        return skipped

    def report(self, skipped: dict[int, str]) -> None:
        """Count and warn about a batch's skipped rows that come from re-reading a whole table.

        Call this once the batch will not be retried.
        """
        for topic, count in Counter(filter(None, skipped.values())).items():
            self._counts["skipped_repeated_rows"] += count
            self._warnings.warn(
                "%s skips the rows that the CDC source resent to topic %s, to avoid storing them twice. If the "
                "sink's target keeps one row for each key, set moldau.write.repeated.rows=true, and run %s",
                self._connector,
                topic,
                snapshot_command(table=topic),
                key=topic,
            )

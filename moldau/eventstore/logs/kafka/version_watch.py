"""Logs records with wrong stream versions, which Apache Kafka accepts from plain producers and mirrors.

Projections, subscriptions and `read_all` still receive such a record. A gap or duplicate is noticed only if the reader
has seen the stream's previous event in the same run.
"""

from __future__ import annotations

import logging

from moldau.core.protocol.event_records import DELETED_VERSION
from moldau.eventstore.logs.log import EventPage

STREAMS_MAX = 100_000  # the maximum number of streams to track per partition

logger = logging.getLogger("moldau.eventstore")


class VersionWatch:
    """Logs an error for each fetched page of events that has an unexpected stream version.

    It raises no exception, because detection depends on the offset at which the reader started. The same record would
    stop one run but not the next.
    """

    def __init__(self, topic: str) -> None:
        self._topic = topic
        # By partition: the next offset, and each stream's version.
        self._partitions: dict[int, tuple[int, dict[str, int]]] = {}

    def observe(self, partition: int, offset: int, page: EventPage) -> None:
        """Track the stream versions in a page fetched at `offset`, and log an error if any is out of sequence."""
        expected_offset, versions = self._partitions.get(partition, (-1, {}))
        if offset != expected_offset or page.start_offset > offset or len(versions) > STREAMS_MAX:
            versions = {}
        self._partitions[partition] = page.next_offset, versions
        wrong = []
        for event in page.events:
            known = versions.get(event.stream)
            if event.version < 1 or (known is not None and event.version not in (known + 1, DELETED_VERSION)):
                wrong.append(event)
            versions[event.stream] = max(known or 0, event.version)
        if wrong:
            logger.error(
                "%s-%d: %d records have an unexpected stream version, the first at offset %d (stream %r, version %d). "
                "They were written by a plain producer or repeated by a mirror, and views built from them may be wrong",
                self._topic,
                partition,
                len(wrong),
                wrong[0].offset,
                wrong[0].stream,
                wrong[0].version,
            )

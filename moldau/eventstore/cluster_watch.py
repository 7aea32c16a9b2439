"""Detects and reports cluster outages while a projection or subscription runs.

The readers retry silently, so that a leader change does not cause a restart. This module makes a long wait visible, and
does not affect the readers.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from moldau.client.pipeline.model import PipelineError
from moldau.core.base.errors import MoldauError
from moldau.eventstore.logs.log import EventLog
from moldau.eventstore.logs.outages import is_outage
from moldau.eventstore.logs.topic_log import TopicLog
from moldau.eventstore.parts import StoreParts
from moldau.worker.failures import reported_error

CHECK_EVERY_S = 1.0
# An outage is reported after this many checks without a response. Checks are counted instead of seconds, so that a
# blocked event loop does not look like an outage.
TOLERATED_CHECKS = 5

logger = logging.getLogger("moldau.eventstore")

OutageListener = Callable[[PipelineError | None], None]


@contextmanager
def watching_cluster(parts: StoreParts, reader: str, report: OutageListener | None) -> Iterator[None]:
    """Log cluster outages while the block runs.

    `report` is called with an error while the cluster is down or events are unreadable, and otherwise with None. An
    in-memory log is not watched.
    """
    if not isinstance(parts.log, TopicLog):
        yield
        return

    def report_any(outage: PipelineError | None) -> None:
        """Report the cluster outage, or else the first unreadable event. Report None if all is well."""
        unreadable = next(iter(parts.unreadable.values()), None)
        if report is not None:
            report(outage or (None if unreadable is None else reported_error(unreadable)))

    task = asyncio.create_task(watch(parts.log, parts.topic, reader, report_any))
    try:
        yield
    finally:
        task.cancel()


async def watch(log: EventLog, topic: str, reader: str, report: OutageListener) -> None:
    """Poll the partitions' leaders in turn until cancelled, and report any that does not respond."""
    for partition in itertools.cycle(range(log.partitions)):
        await asyncio.sleep(CHECK_EVERY_S)
        response = asyncio.create_task(_wait_for_leader(log, partition, asyncio.current_task()))
        checks = 0
        try:
            while not (await asyncio.wait([response], timeout=CHECK_EVERY_S))[0]:
                checks += 1
                if checks == TOLERATED_CHECKS:
                    text = f"the cluster is unreachable, or {topic}-{partition} has no leader; trying again"
                    logger.warning("%s: %s", reader, text)
                    report(reported_error(text))
        finally:
            response.cancel()
            report(None)
        if checks >= TOLERATED_CHECKS:
            logger.warning("%s: the cluster responds again", reader)


async def _wait_for_leader(log: EventLog, partition: int, watcher: asyncio.Task[None] | None) -> None:
    """Request the partition's end offset repeatedly until the leader responds or `watcher` is cancelled."""
    # This task is cancelled one loop iteration later than `watcher`. Stop as soon as `watcher` is cancelled, because
    # one more request would reconnect a log that was just closed.
    while watcher is None or not watcher.cancelling():
        try:
            await log.end(partition)
        except MoldauError as error:
            if not is_outage(error):
                return  # Ignore other errors, because the reader gets and raises them too.
            await asyncio.sleep(CHECK_EVERY_S)
        else:
            return

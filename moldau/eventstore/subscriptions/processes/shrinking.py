"""Deletes the stored history of a process manager's finished processes, after `keep_finished` seconds.

A process is one instance of a workflow, and its history is a stream of records, one for each step. These records are
replaced by a marker with the final state, so that later events for the process are still ignored. The process can then
no longer be rebuilt or repaired. Nothing is deleted on Apache Kafka, or if the state is encrypted.

The worker for partition N of the events also scans partition N of `TOPIC-processes`. The scan pauses when it reaches a
process that finished too recently. It later continues from there, so no list of finished processes is kept in memory.
The scan's offset is stored in the table `NAME/TOPIC_ID/shrunk/PARTITION`.
"""

from __future__ import annotations

import logging

from moldau.core.base.errors import MoldauError
from moldau.eventstore.logs.outages import is_outage
from moldau.eventstore.subscriptions.processes.steps import ProcessSteps
from moldau.eventstore.subscriptions.table import StreamTable

logger = logging.getLogger("moldau.eventstore")

_OFFSET_KEY = "offset"
_STORE_EVERY = 1000  # The scan position is stored after this many offsets.


class Shrinker:
    def __init__(self, steps: ProcessSteps, partition: int, keep_s: float) -> None:
        self._steps = steps
        self._partition = partition
        self._keep_s = keep_s
        self._table = StreamTable[int](steps.log, f"{steps.prefix}/shrunk/{partition}", int)
        self._offset = 0

    async def shrink_due(self) -> None:
        """Delete the stored history of workflows that finished long enough ago. A failure only postpones this."""
        try:
            if self._steps.log.removes_deleted:
                await self._shrink()
        except MoldauError as error:
            if not is_outage(error):
                logger.warning("process manager %s cannot clean up finished processes: %s", self._steps.name, error)

    async def _shrink(self) -> None:
        """Continue the scan for finished workflows, and delete their history. Stop at the first that is too recent."""
        steps = self._steps
        await self._table.refresh()
        stored = self._table.get(_OFFSET_KEY) or 0
        async for offset, id, step in steps.records.scan(self._partition, max(stored, self._offset)):
            if step.done and step.finished:
                if (steps.clock() - step.now).total_seconds() < self._keep_s:
                    return
                await steps.shrink(id)
            self._offset = offset + 1
            if self._offset >= stored + _STORE_EVERY:
                stored = self._offset
                await self._table.update({_OFFSET_KEY: stored}.copy)

"""Replaces the steps of a finished process with a marker, `keep_finished` seconds after its end.

The marker keeps the final state, so later events are still ignored. The process can then no longer be rebuilt or
repaired. Steps are kept on Apache Kafka, and if the state is encrypted.

The owner of an event partition reads the partition with the same number in `TOPIC-processes`. It stays `keep_finished`
seconds behind, so waiting processes need not be kept in memory. Its offset is stored in the table
`NAME/TOPIC_ID/shrunk/PARTITION`.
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
        """Delete the steps of processes that finished long enough ago. A failure only postpones this."""
        try:
            if self._steps.log.removes_deleted:
                await self._shrink()
        except MoldauError as error:
            if not is_outage(error):
                logger.warning("process manager %s keeps the steps of finished processes: %s", self._steps.name, error)

    async def _shrink(self) -> None:
        """Scan the steps from the stored offset, and shrink finished processes until one is too recent."""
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

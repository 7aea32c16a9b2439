"""A transaction coordinator with one shard, whose clock, log and markers tests hold in their hands."""

from __future__ import annotations

import itertools
from typing import Any

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.transaction.config import TransactionConfig
from moldau.core.coordinators.transaction.coordinator import TransactionCoordinator
from moldau.core.coordinators.transaction.markers import TxnMarker
from moldau.core.coordinators.transaction.state_machine import TopicPartition
from tests.support.coordinators.memory_shard_log import MemoryShardLog
from tests.support.manual_clock import ManualClock


class LedShardLog(MemoryShardLog):
    """With the epoch of its leader."""

    leader_epoch = 5


class Transactions:
    """Markers are written at once, or wait in `due` with `holds_markers`."""

    def __init__(self, *, holds_markers: bool = False, commits_by_itself: bool = True, **options: Any) -> None:
        self.clock = ManualClock()
        self.log = LedShardLog(commits_by_itself=commits_by_itself)
        self.holds_markers = holds_markers
        self.due: list[Pending[ErrorCode]] = []
        self.written: list[tuple[TopicPartition, TxnMarker]] = []
        self.ids: Refusal | None = None  # what keeps producer ids from being given out
        self._numbers = itertools.count(1000)
        self.coordinator = TransactionCoordinator(
            TransactionConfig(**options), self.clock, lambda call: call(), self._next_id, self._write
        )
        self.coordinator.partitions = 1
        self.coordinator.on_partition_led(0, self.log)

    def _next_id(self) -> Pending[int | Refusal]:
        given: Pending[int | Refusal] = Pending()
        given.complete(next(self._numbers) if self.ids is None else self.ids)
        return given

    def _write(self, where: TopicPartition, marker: TxnMarker) -> Pending[ErrorCode]:
        self.written.append((where, marker))
        answer: Pending[ErrorCode] = Pending()
        if self.holds_markers:
            self.due.append(answer)
        else:
            answer.complete(ErrorCode.NONE)
        return answer

    def write_markers(self) -> None:
        """Those that wait are written now."""
        due = self.due
        self.due = []
        for answer in due:
            answer.complete(ErrorCode.NONE)


def value(answer: Any) -> Any:
    """An answer that is there, at once or by now."""
    found = answer.value if isinstance(answer, Pending) else answer
    assert found is not None, "still waiting"
    return found

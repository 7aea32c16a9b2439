"""Writes offset commits as part of a producer's transaction. A transaction marker later commits or aborts them.

A new batch is applied by the same code that loads the log, so the state after a restart equals the state before it.
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.batches import build
from moldau.core.coordinators.group.requests import OffsetCommitParams
from moldau.core.coordinators.group.shard import GroupShard
from moldau.core.coordinators.shard import ClockReading, CoordinatorResult
from moldau.core.protocol.batch import ProducerSequence

NO_SEQUENCE = -1


def commit(
    shard: GroupShard, request: OffsetCommitParams, producer: tuple[int, int], waiter: Pending[Any], now: ClockReading
) -> CoordinatorResult:
    """Commit offsets in the transaction of `producer`, which is a pair (id, epoch)."""
    out = shard.commit(request, waiter, now)
    if out.records:
        out.batch = build(out.records, now.wall_ms, ProducerSequence(*producer, NO_SEQUENCE))
        out.records = []
    return out


def end(batch: bytes, waiter: Pending[Any]) -> CoordinatorResult:
    """Append the transaction marker `batch`, and reply with NONE once it is committed."""
    return CoordinatorResult(replies=[(waiter, ErrorCode.NONE)], batch=batch, only_records=True)

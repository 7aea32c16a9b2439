"""Transactional offset commits: batches of a producer's transaction, which a marker commits or aborts.

A batch is replayed by the code that loads it, so a restarted broker has the same state as a live one.
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.batches import build
from moldau.core.coordinators.group.asks import Commit
from moldau.core.coordinators.group.shard import GroupShard
from moldau.core.coordinators.shard import Decision, Moment
from moldau.core.protocol.batch import Producer

NO_SEQUENCE = -1


def commit(
    shard: GroupShard, request: Commit, producer: tuple[int, int], waiter: Pending[Any], now: Moment
) -> Decision:
    """Like `GroupShard.commit`, for the transaction of `producer` (id, epoch)."""
    out = shard.commit(request, waiter, now)
    if out.records:
        out.batch = build(out.records, now.wall_ms, Producer(*producer, NO_SEQUENCE))
        out.records = []
    return out


def end(batch: bytes, waiter: Pending[Any]) -> Decision:
    """Append the transaction marker `batch`. Replies with NONE once it is committed."""
    out = Decision(batch=batch, only_records=True)
    out.reply(waiter, ErrorCode.NONE)
    return out

"""The share coordinator: routes operations to the shard that owns the share-partition, and prunes the shards' logs.

`__share_group_state` is not compacted. To prune its log, a shard writes a snapshot of each share-partition. If the
share-partition's topic is gone, the shard writes a tombstone instead. Once these records are committed, all earlier
records are deleted.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache, partial
from typing import Any, Protocol

from moldau.core.base.clock import Clock
from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import gather_pending, map_pending, when_complete
from moldau.core.coordinators.runtime import CoordinatorRuntime
from moldau.core.coordinators.shard import (
    ClockReading,
    CoordinatorRecord,
    CoordinatorResult,
    ShardLog,
    java_hash,
    partition_of_hash,
    read_result,
)
from moldau.core.coordinators.share.config import ShareConfig
from moldau.core.coordinators.share.operations import StateOperation
from moldau.core.coordinators.share.shard import ShareShard, ShareState, snapshot
from moldau.core.coordinators.share.state import SharePartitionKey
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.topics.topic_names import SHARE_STATE
from moldau.core.metadata.topics.topic_records import UNKNOWN_PARTITION

_NEGATIVE_PARTITION = Refusal(ErrorCode.INVALID_REQUEST, "The partition id cannot be a negative number.")


class ShareStateLog(ShardLog, Protocol):
    def prune(self, offset: int, replaced_by: int) -> bool:
        """Delete the records below `offset`, and return whether that was done.

        Snapshots later in the log replace these records, and end at the offset `replaced_by`. If the snapshots are not
        on disk yet, start syncing them and delete nothing.
        """


@dataclass(slots=True)
class _Pruning:
    log: ShareStateLog
    due_ms: int
    # The offset after the last snapshots. It tells how many records were appended since then.
    end_offset: int = 0
    # The log can be pruned once new snapshots are committed. This holds their offset range until the pruning is done.
    snapshots: tuple[int, int] | None = None


class ShareCoordinator:
    """Stores share state in `__share_group_state`, for the partitions led by this broker."""

    def __init__(self, config: ShareConfig, clock: Clock, call_soon: Callable[[Callable[[], None]], object]) -> None:
        self.image = MetadataImage()
        self._config = config
        self._clock = clock
        self._prunings: dict[int, _Pruning] = {}
        self._runtime = CoordinatorRuntime(
            "share shard", lambda: ShareShard(config.updates_per_snapshot), clock, call_soon, config.write_timeout_ms
        )

    def on_partition_led(self, index: int, log: ShareStateLog) -> None:
        self._prunings[index] = _Pruning(log, self._clock.monotonic_ms() + self._config.prune_interval_ms)
        self._runtime.lead(index, log)

    def on_partition_lost(self, index: int) -> None:
        self._prunings.pop(index, None)
        self._runtime.lose(index)

    def partition_for(self, key: SharePartitionKey) -> int:
        """Return the partition of `__share_group_state` that a share-partition belongs to."""
        topic = self.image.topics_by_name.get(SHARE_STATE)
        partitions = self._config.topic_partitions if topic is None else len(topic.partitions)
        return partition_of_hash(_hash_of(key), partitions)

    def run(self, operation: StateOperation, key: SharePartitionKey, request: Any) -> Any:
        """Run an operation on one share-partition, and return its PartitionResult or a `Pending` of it."""

        def decide(shard: ShareShard, waiter: Pending[Any], now: ClockReading) -> CoordinatorResult:
            outcome = _NEGATIVE_PARTITION if key.partition < 0 else operation.decide(shard, key, request, now.wall_ms)
            if not isinstance(outcome, Refusal) and not self.exists(key):
                outcome = UNKNOWN_PARTITION
            if isinstance(outcome, Refusal):
                return read_result(waiter, operation.failed(key, outcome))
            fields = operation.fields(shard.states.get(key) or ShareState()) if operation.fields else {}
            return _result(outcome, waiter, operation.partition_result(key.partition, **fields))

        reply: Any = self._runtime.ask(self.partition_for(key), decide)
        return map_pending(reply, lambda got: operation.failed(key, got) if isinstance(got, ErrorCode) else got)

    def shards(self) -> list[ShareShard]:
        """Return the loaded shards for metrics. They include uncommitted state and must not be changed."""
        return self._runtime.loaded()

    def tick(self, now_ms: int) -> None:
        """Run the due timers, and start pruning the log of at most one shard."""
        self._runtime.tick(now_ms)
        for index, pruning in list(self._prunings.items()):
            if pruning.snapshots is not None and pruning.log.prune(*pruning.snapshots):
                pruning.snapshots = None
            appended = pruning.log.end_offset - pruning.end_offset
            if now_ms < pruning.due_ms and appended < self._config.prune_records:
                continue
            shard = self._runtime.look(index)
            if shard is not None and not pruning.log.stalled:
                pruning.due_ms = now_ms + self._config.prune_interval_ms
                if appended or not all(map(self.exists, shard.states)):
                    self._prune(index, list(shard.states), pruning)
                    return  # one shard per tick, to keep the loop responsive

    def _prune(self, index: int, keys: list[SharePartitionKey], pruning: _Pruning) -> None:
        """Write a snapshot for each key, so that the older records of the log can be deleted."""
        offset = pruning.log.end_offset
        replies: list[Any] = [self._runtime.ask(index, partial(self._rewrite, key)) for key in keys]
        replies.append(self._runtime.ask(index, lambda _shard, waiter, _now: read_result(waiter, ErrorCode.NONE)))
        end_offset = pruning.end_offset = pruning.log.end_offset

        def committed(errors: list[ErrorCode]) -> None:
            if not any(errors):
                pruning.snapshots = (offset, end_offset)

        when_complete(gather_pending(replies), committed)

    def _rewrite(
        self, key: SharePartitionKey, shard: ShareShard, waiter: Pending[Any], now: ClockReading
    ) -> CoordinatorResult:
        """Write a share-partition's snapshot, or a tombstone if the partition no longer exists."""
        record = snapshot(key, shard.states[key], now.wall_ms)
        return _result(record if self.exists(key) else CoordinatorRecord(record.key, None), waiter, ErrorCode.NONE)

    def exists(self, key: SharePartitionKey) -> bool:
        topic = self.image.topics_by_id.get(key.topic_id)
        return topic is not None and key.partition < len(topic.partitions)


@lru_cache(maxsize=1000)  # cached, because every write needs the hash
def _hash_of(key: SharePartitionKey) -> int:
    return java_hash(key.text)


def _result(record: CoordinatorRecord | None, waiter: Pending[Any], reply: object) -> CoordinatorResult:
    return CoordinatorResult([record] if record else [], [(waiter, reply)], after_commit=True, only_records=True)

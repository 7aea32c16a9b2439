"""DeleteRecords v0-2: deletes the records below an offset; -1 means all. v2: flexible.

A partition that is named twice gets one result, for its last entry.

Deviations: the handler first waits until the records are committed, so that an acks=1 producer can delete what it has
just written. It responds only once the new log start offsets are on disk, so that no restart brings the records back.
The request's timeout also covers that disk write. A timeout below half a second is raised to half a second. Results are
in request order.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import gather_pending, map_pending, when_complete, with_weight
from moldau.core.log.log_dirs.log_directory import LogDirectory
from moldau.core.protocol.messages.delete_records import (
    DeleteRecordsPartitionResult,
    DeleteRecordsRequest,
    DeleteRecordsResponse,
    DeleteRecordsTopicResult,
)
from moldau.core.replication.delayed_operations import CallbackWaiter
from moldau.core.replication.partition import HIGH_WATERMARK, Partition
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext

NO_OFFSET = -1
SHORTEST_MS = 500

Part = DeleteRecordsPartitionResult
Moved = dict[LogDirectory, list[Part]]  # partitions whose log start offset has advanced


@handles(DeleteRecordsRequest)
def delete_records(
    ctx: RequestContext, request: DeleteRecordsRequest, version: int
) -> DeleteRecordsResponse | Pending[DeleteRecordsResponse]:
    """Delete records in each partition, and respond once the new log start offsets are on disk."""
    asked: dict[str, dict[int, int]] = {}
    for topic in request.topics:
        offsets = asked.setdefault(topic.name, {})
        offsets.update((part.partition_index, part.offset) for part in topic.partitions)
    wait_ms = max(request.timeout_ms, SHORTEST_MS)
    moved: Moved = {}
    deletions = [
        gather_pending([_delete(ctx, (name, index), offset, moved, wait_ms) for index, offset in offsets.items()])
        for name, offsets in asked.items()
    ]
    answer: Pending[DeleteRecordsResponse] = Pending()

    def deleted(parts: list[list[Part]]) -> None:
        topics = [DeleteRecordsTopicResult(name, rows) for name, rows in zip(asked, parts, strict=True) if rows]
        saved: list[bool | Pending[bool]] = [
            _starts_saved(ctx, where, results, wait_ms) for where, results in moved.items()
        ]
        when_complete(gather_pending(saved), lambda _: answer.complete(DeleteRecordsResponse(topics=topics)))

    when_complete(gather_pending(deletions), deleted)
    return with_weight(answer if answer.value is None else answer.value, sum(map(len, asked.values())))


def _delete(
    ctx: RequestContext, where: tuple[str, int], offset: int, moved: Moved, wait_ms: int
) -> Part | Pending[Part]:
    """Delete the records below `offset` in one partition, once they are committed."""
    partition = ctx.replicas.get(*where)
    if partition is None:
        return Part(where[1], NO_OFFSET, ctx.not_leader_error(*where))

    deadline_ms = ctx.replicas.now_ms + wait_ms

    def answered(begins: int | ErrorCode) -> Part | Pending[Part]:
        if not isinstance(begins, ErrorCode) and partition.low_watermark < begins:
            return map_pending(_deleted_everywhere(partition, begins, deadline_ms), part_of)
        return part_of(begins)

    def part_of(begins: int | ErrorCode) -> Part:
        if isinstance(begins, ErrorCode):
            return Part(where[1], NO_OFFSET, begins)
        part = Part(where[1], begins)
        home = ctx.replicas.directories.directory_of(*where)
        if home is not None:
            moved.setdefault(home, []).append(part)
        return part

    upto = partition.end_offset if offset == HIGH_WATERMARK else offset
    part: Pending[Part] = Pending()

    def retry() -> None:
        left_ms = deadline_ms - ctx.replicas.now_ms
        again = _delete(ctx, where, upto, moved, left_ms) if left_ms > 0 else part_of(ErrorCode.REQUEST_TIMED_OUT)
        when_complete(again, part.complete)

    if upto <= partition.end_offset and not partition.log.can_trim(upto, retry):
        return part
    begins = partition.delete_records(upto)
    is_to_come = partition.high_watermark < upto <= partition.end_offset and not partition.under_min_isr
    if begins is ErrorCode.OFFSET_OUT_OF_RANGE and is_to_come:
        committed = _delete_committed(partition, upto, deadline_ms)
        when_complete(committed, lambda begins: when_complete(answered(begins), part.complete))
        return part
    return answered(begins)


def _delete_committed(partition: Partition, upto: int, deadline_ms: int) -> Pending[int | ErrorCode]:
    """Wait until `upto` is committed, and then delete the records below it."""
    result: Pending[int | ErrorCode] = Pending()

    def committed(error: ErrorCode) -> None:
        result.complete(error or partition.delete_records(upto))

    partition.wait_committed(upto, CallbackWaiter(committed, deadline_ms), None)
    return result


def _deleted_everywhere(partition: Partition, begins: int, deadline_ms: int) -> Pending[int | ErrorCode]:
    """Wait until every live replica's log starts at `begins`. The result is the new low watermark."""
    result: Pending[int | ErrorCode] = Pending()
    who = CallbackWaiter(lambda error: result.complete(error or partition.low_watermark), deadline_ms)
    partition.wait_deleted(begins, who)
    return result


def _starts_saved(ctx: RequestContext, directory: LogDirectory, parts: list[Part], wait_ms: int) -> Pending[bool]:
    """Wait up to `wait_ms` for a directory to save its new log start offsets.

    If the offsets were not saved, the partitions get an error, because a restart could bring their records back.
    """
    ended: Pending[bool] = Pending()

    def end(code: ErrorCode) -> None:
        timer.cancel()
        if not ended.done:
            for part in parts if code else ():
                part.low_watermark = NO_OFFSET
                part.error_code = code
            ended.complete(True)

    timer = ctx.services.loop.call_later(wait_ms / 1000, end, ErrorCode.REQUEST_TIMED_OUT)
    directory.when_start_offsets_saved(lambda saved: end(ErrorCode.NONE if saved else ErrorCode.KAFKA_STORAGE_ERROR))
    return ended

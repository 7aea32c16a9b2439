"""OffsetForLeaderEpoch v2-4: returns where a leader epoch ends, so that readers detect truncation.

The result is for the largest epoch that is not above the requested epoch (KIP-320).

Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.offset_for_leader_epoch import (
    EpochEndOffset,
    OffsetForLeaderEpochRequest,
    OffsetForLeaderEpochResponse,
    OffsetForLeaderPartition,
    OffsetForLeaderTopicResult,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext

UNCHECKED = -1  # the leader epoch that a reader sends if it does not know the epoch


@handles(OffsetForLeaderEpochRequest)
def offset_for_leader_epoch(
    ctx: RequestContext, request: OffsetForLeaderEpochRequest, version: int
) -> OffsetForLeaderEpochResponse:
    return OffsetForLeaderEpochResponse(
        topics=[
            OffsetForLeaderTopicResult(topic.topic, [_answer(ctx, topic.topic, part) for part in topic.partitions])
            for topic in request.topics
        ]
    )


def _answer(ctx: RequestContext, topic: str, part: OffsetForLeaderPartition) -> EpochEndOffset:
    """Return the end offset of the requested leader epoch in one partition, or an error."""
    answer = EpochEndOffset(partition=part.partition)
    partition = ctx.replicas.get(topic, part.partition)
    if partition is None:
        answer.error_code = ctx.not_leader_error(topic, part.partition)
    elif part.current_leader_epoch not in (UNCHECKED, partition.leader_epoch):
        newer = part.current_leader_epoch > partition.leader_epoch
        answer.error_code = ErrorCode.UNKNOWN_LEADER_EPOCH if newer else ErrorCode.FENCED_LEADER_EPOCH
    elif partition.log.is_searching:
        answer.error_code = ErrorCode.NOT_LEADER_OR_FOLLOWER
    else:
        # The current epoch ends at the log end offset, not at the high watermark: a client may produce with acks=1, and
        # then fetch from the offset after its record. That offset can be above the high watermark, and the client must
        # not conclude that the log was truncated.
        answer.leader_epoch, answer.end_offset = partition.log.end_offset_for(part.leader_epoch, partition.leader_epoch)
    return answer

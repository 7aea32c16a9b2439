"""ShareAcknowledge v1-2: acknowledges records without fetching more. The epoch -1 also ends the session. v2: RENEW.

Deviations: a broker that no longer leads a partition returns NOT_LEADER_OR_FOLLOWER, with the new leader.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, KafkaError, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import gather_pending, map_pending, with_weight
from moldau.core.protocol.messages.share_acknowledge import (
    PartitionData,
    ShareAcknowledgeRequest,
    ShareAcknowledgeResponse,
    ShareAcknowledgeTopicResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.share_requests import acknowledge, check_member, fill_response
from moldau.core.services.share.sessions import FINAL_EPOCH, INITIAL_EPOCH


@handles(ShareAcknowledgeRequest)
def share_acknowledge(
    ctx: RequestContext, request: ShareAcknowledgeRequest, version: int
) -> ShareAcknowledgeResponse | Pending[ShareAcknowledgeResponse]:
    """Apply a share consumer's acknowledgements, and respond once they are stored."""
    group_id, member_id = check_member(ctx, request.group_id, request.member_id)
    sessions = ctx.services.share.sessions
    epoch = request.share_session_epoch
    if epoch == INITIAL_EPOCH:
        raise KafkaError(ErrorCode.INVALID_SHARE_SESSION_EPOCH)
    session = sessions.resume(group_id, member_id, epoch)
    results = acknowledge(ctx, session, request)
    if epoch == FINAL_EPOCH:
        sessions.close(session)

    def respond(outcomes: list[Refusal]) -> ShareAcknowledgeResponse:
        lock_ms = session.group.settings.share_record_lock_duration_ms
        response = ShareAcknowledgeResponse(acquisition_lock_timeout_ms=lock_ms)
        parts = {
            place: PartitionData(place[1], outcome.code, outcome.message)
            for place, outcome in zip(results, outcomes, strict=True)
        }
        fill_response(ctx, response, parts, ShareAcknowledgeTopicResponse)
        return response

    return with_weight(map_pending(gather_pending(list(results.values())), respond), len(results))

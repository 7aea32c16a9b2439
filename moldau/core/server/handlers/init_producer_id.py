"""InitProducerId v0-5: gives an idempotent or transactional producer its id and epoch.

A transactional id's previous producer is fenced, and its open transaction is aborted. Until that is done, the result is
CONCURRENT_TRANSACTIONS.
v3: a producer can send its current id and epoch to recover from an error. v4: PRODUCER_FENCED where older versions say
INVALID_PRODUCER_EPOCH. v5: TRANSACTION_ABORTABLE is understood.
Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.transaction.state_machine import ProducerIdAndEpoch
from moldau.core.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.coordinators import to_response
from moldau.core.server.handlers.common.transactions import error_for_client

NONE = -1  # no producer id, no epoch
FENCED_SINCE = 4


@handles(InitProducerIdRequest)
def init_producer_id(
    ctx: RequestContext, request: InitProducerIdRequest, version: int
) -> InitProducerIdResponse | Pending[InitProducerIdResponse]:
    """Return a producer id and epoch. Transactional producers get theirs from the coordinator."""
    if (request.producer_id == NONE) != (request.producer_epoch == NONE):
        return _refused(ErrorCode.INVALID_REQUEST)
    if (limited := _limit_error(ctx, request.transactional_id)) is not None:
        return _refused(limited)
    if request.transactional_id is not None:
        caller = ProducerIdAndEpoch(request.producer_id, request.producer_epoch)
        answer = ctx.services.transactions.init(request.transactional_id, caller, request.transaction_timeout_ms)
        return to_response(
            answer,
            lambda producer: InitProducerIdResponse(producer_id=producer.producer_id, producer_epoch=producer.epoch),
            lambda error: _refused(error_for_client(error, knows_fenced=version >= FENCED_SINCE)),
        )

    def given(producer_id: int | Refusal) -> InitProducerIdResponse:
        """Build the InitProducerId response from the result of allocating a producer id."""
        if isinstance(producer_id, Refusal):
            # Report every failure to allocate an id with an error that clients retry.
            return _refused(ErrorCode.COORDINATOR_LOAD_IN_PROGRESS)
        return InitProducerIdResponse(producer_id=producer_id, producer_epoch=0)

    return ctx.services.producer_ids.next().map(given)


def _limit_error(ctx: RequestContext, name: str | None) -> ErrorCode | None:
    """Count a new producer id against the tenant's limit, and return an error code if it is exceeded.

    The code is an authorization error, because librdkafka would retry other codes forever.
    """
    if ctx.account is None or (name is not None and not ctx.services.transactions.would_create(name)):
        return None
    if ctx.account.add_producer_id(name) is None:
        return None
    return ErrorCode.CLUSTER_AUTHORIZATION_FAILED if name is None else ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED


def _refused(code: ErrorCode) -> InitProducerIdResponse:
    return InitProducerIdResponse(error_code=code, producer_epoch=NONE)

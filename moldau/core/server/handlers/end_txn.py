"""EndTxn v0-5: a producer commits or aborts its transaction.

Responds once the decision is committed; the markers are written afterwards. v2: PRODUCER_FENCED where older versions
say INVALID_PRODUCER_EPOCH. v5 (KIP-890): each transaction bumps the epoch, which the response returns.
Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.coordinators.transaction.state_machine import TV1, TV2, ProducerIdAndEpoch
from moldau.core.protocol.messages.end_txn import EndTxnRequest, EndTxnResponse
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.coordinators import to_response
from moldau.core.server.handlers.common.transactions import error_for_client

FENCED_SINCE = 2
EPOCH_SINCE = 5


@handles(EndTxnRequest)
def end_txn(ctx: RequestContext, request: EndTxnRequest, version: int) -> EndTxnResponse | Pending[EndTxnResponse]:
    def accepted(following: ProducerIdAndEpoch) -> EndTxnResponse:
        return EndTxnResponse(producer_id=following.producer_id, producer_epoch=following.epoch)

    def refused(error: ErrorCode) -> EndTxnResponse:
        return EndTxnResponse(error_code=error_for_client(error, knows_fenced=version >= FENCED_SINCE))

    answer = ctx.services.transactions.end(
        request.transactional_id,
        ProducerIdAndEpoch(request.producer_id, request.producer_epoch),
        commit=request.committed,
        version=TV2 if version >= EPOCH_SINCE else TV1,
    )
    return to_response(answer, accepted, refused)

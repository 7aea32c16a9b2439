"""UnregisterBroker v0: removes a broker for good, and responds once that is committed.

Deviations: the active controller refuses to unregister the broker that runs in the same process (INVALID_REQUEST). If
the request sets the tagged field `only_if_drained`, a broker that still has replicas is not removed (POLICY_VIOLATION).
"""

from __future__ import annotations

from moldau.core.base.errors import Refusal
from moldau.core.base.pending import Pending
from moldau.core.protocol.messages.unregister_broker import UnregisterBrokerRequest, UnregisterBrokerResponse
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext


@handles(UnregisterBrokerRequest)
def unregister_broker(
    ctx: RequestContext, request: UnregisterBrokerRequest, version: int
) -> Pending[UnregisterBrokerResponse]:
    def decided(outcome: Refusal | bool) -> UnregisterBrokerResponse:
        if isinstance(outcome, Refusal):
            return UnregisterBrokerResponse(0, outcome.code, outcome.message)
        return UnregisterBrokerResponse()

    return ctx.controller.unregister_broker(request.broker_id, only_if_drained=request.only_if_drained).map(decided)

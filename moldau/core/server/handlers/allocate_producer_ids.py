"""AllocateProducerIds v0: gives a broker the next block of producer ids.

Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.pending import Pending
from moldau.core.protocol.messages.allocate_producer_ids import AllocateProducerIdsRequest, AllocateProducerIdsResponse
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext


@handles(AllocateProducerIdsRequest)
def allocate_producer_ids(
    ctx: RequestContext, request: AllocateProducerIdsRequest, version: int
) -> Pending[AllocateProducerIdsResponse]:
    return ctx.controller.membership.allocate_producer_ids(request)

"""Envelope v0: handles a client's request that a broker has forwarded to the controller (KIP-590).

Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.protocol.messages.envelope import EnvelopeRequest, EnvelopeResponse
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.dispatch.forwarding import handle_envelope


@handles(EnvelopeRequest)
def envelope(
    ctx: RequestContext, request: EnvelopeRequest, version: int
) -> EnvelopeResponse | Pending[EnvelopeResponse]:
    table = ctx.services.controller_table
    if table is None or not ctx.controller.writer.active:
        return EnvelopeResponse(error_code=ErrorCode.NOT_CONTROLLER)
    return handle_envelope(ctx, request, table)

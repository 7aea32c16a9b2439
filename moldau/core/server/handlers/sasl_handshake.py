"""SaslHandshake v0-1: selects a SASL mechanism.

After a v0 handshake, the client sends raw SASL tokens. After v1, it sends SaslAuthenticate requests.

Every response lists the enabled mechanisms. The connection closes after UNSUPPORTED_SASL_MECHANISM. On a listener
without SASL the result is ILLEGAL_SASL_STATE, as in Kafka.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.sasl_handshake import SaslHandshakeRequest, SaslHandshakeResponse
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.security.errors import IllegalSaslState
from moldau.security.sasl.authenticator import SaslState


@handles(SaslHandshakeRequest)
def sasl_handshake(ctx: RequestContext, request: SaslHandshakeRequest, version: int) -> SaslHandshakeResponse:
    authentication = ctx.authentication
    if authentication is None:
        return SaslHandshakeResponse(ErrorCode.ILLEGAL_SASL_STATE, [])
    names = authentication.dialogue.names
    try:
        chosen = authentication.handshake(request.mechanism, version)
    except IllegalSaslState as error:
        if authentication.dialogue.state is not SaslState.DONE:
            ctx.services.loop.call_soon(ctx.hang_up, str(error))
        return SaslHandshakeResponse(ErrorCode.ILLEGAL_SASL_STATE, names)
    if not chosen:
        # A client that names no mechanism only asks for the list, as the console does, so nothing is logged.
        ctx.services.loop.call_soon(ctx.hang_up, "its SASL mechanism is not enabled" if request.mechanism else "")
        return SaslHandshakeResponse(ErrorCode.UNSUPPORTED_SASL_MECHANISM, names)
    return SaslHandshakeResponse(ErrorCode.NONE, names)

"""SaslAuthenticate v0-2: carries one message of a SASL exchange. v1: the session lifetime (KIP-368).

A failure is reported after `connection.failed.authentication.delay.ms`, then the connection closes. Unlike in
Kafka, the message of a successful OAUTHBEARER login can name the tenant.
"""

from __future__ import annotations

import logging

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.protocol.messages.sasl_authenticate import SaslAuthenticateRequest, SaslAuthenticateResponse
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.dispatch.logins.sasl_authenticator import SaslAuthenticator, SaslOutcome
from moldau.security.errors import AuthenticationFailed, IllegalSaslState

AFTERWARDS = "SaslAuthenticate request received after successful authentication"

log = logging.getLogger("moldau.server")


@handles(SaslAuthenticateRequest)
def sasl_authenticate(
    ctx: RequestContext, request: SaslAuthenticateRequest, version: int
) -> SaslAuthenticateResponse | Pending[SaslAuthenticateResponse]:
    """Process one SASL message, and respond with the server's reply or a delayed failure."""
    authentication = ctx.authentication
    if authentication is None:
        return SaslAuthenticateResponse(ErrorCode.ILLEGAL_SASL_STATE, AFTERWARDS)
    try:
        outcome = authentication.step(bytes(request.auth_bytes))
    except IllegalSaslState:
        return SaslAuthenticateResponse(ErrorCode.ILLEGAL_SASL_STATE, AFTERWARDS)
    pending: Pending[SaslAuthenticateResponse] = Pending()

    def answered(outcome: SaslOutcome) -> None:
        if isinstance(outcome, AuthenticationFailed):
            _refuse_later(ctx, authentication, str(outcome), pending)
        else:
            pending.complete(SaslAuthenticateResponse(ErrorCode.NONE, authentication.success_message, *outcome))

    if isinstance(outcome, Pending):
        pending.on_abandoned = outcome.abandon
        outcome.then(answered)
    else:
        answered(outcome)
    return pending


def _refuse_later(
    ctx: RequestContext, authentication: SaslAuthenticator, why: str, pending: Pending[SaslAuthenticateResponse]
) -> None:
    """Report a failed login after the configured delay, and then close the connection."""
    if not authentication.over_limit:
        log.info("authentication of %s on %s failed: %s", ctx.client_host, ctx.listener_name, why)

    def refuse() -> None:
        pending.complete(SaslAuthenticateResponse(ErrorCode.SASL_AUTHENTICATION_FAILED, why))
        ctx.hang_up("" if authentication.over_limit else "authentication failed")

    authentication.later(refuse)

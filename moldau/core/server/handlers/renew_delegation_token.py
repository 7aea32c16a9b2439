"""RenewDelegationToken v1-2 (KIP-48): extends a token's lifetime. v2: flexible.

A token's owner or renewers may extend it, but never beyond its maximum lifetime.
Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.pending import Pending
from moldau.core.protocol.messages.renew_delegation_token import (
    RenewDelegationTokenRequest,
    RenewDelegationTokenResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.delegation_tokens import change_expiry


@handles(RenewDelegationTokenRequest)
def renew_delegation_token(
    ctx: RequestContext, request: RenewDelegationTokenRequest, version: int
) -> RenewDelegationTokenResponse | Pending[RenewDelegationTokenResponse]:
    return change_expiry(
        ctx,
        RenewDelegationTokenResponse,
        lambda tokens: tokens.renew(bytes(request.hmac), ctx.principal, request.renew_period_ms),
    )

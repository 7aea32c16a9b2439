"""ExpireDelegationToken v1-2 (KIP-48): ends a token's lifetime. v2: flexible.

A token's owner or renewers may expire it: after a period, or at once if the period is negative.
Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.pending import Pending
from moldau.core.protocol.messages.expire_delegation_token import (
    ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.delegation_tokens import change_expiry


@handles(ExpireDelegationTokenRequest)
def expire_delegation_token(
    ctx: RequestContext, request: ExpireDelegationTokenRequest, version: int
) -> ExpireDelegationTokenResponse | Pending[ExpireDelegationTokenResponse]:
    return change_expiry(
        ctx,
        ExpireDelegationTokenResponse,
        lambda tokens: tokens.expire(bytes(request.hmac), ctx.principal, request.expiry_time_period_ms),
    )

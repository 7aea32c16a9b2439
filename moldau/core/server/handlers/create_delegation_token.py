"""CreateDelegationToken v1-3 (KIP-48): creates a token. v2: flexible. v3: for another owner (KIP-373).

A token's record holds no secret: the HMAC is derived from its id. Without `delegation.token.secret.key` the result is
DELEGATION_TOKEN_AUTH_DISABLED. Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import map_pending
from moldau.core.metadata.security.delegation_tokens import NewToken, Token, token_hmac
from moldau.core.protocol.messages.create_delegation_token import (
    CreateDelegationTokenRequest,
    CreateDelegationTokenResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.delegation_tokens import (
    NO_TIME,
    requester,
    split_principal,
    token_request_error,
)


@handles(CreateDelegationTokenRequest)
def create_delegation_token(
    ctx: RequestContext, request: CreateDelegationTokenRequest, version: int
) -> CreateDelegationTokenResponse | Pending[CreateDelegationTokenResponse]:
    """Create a delegation token, and return its id, secret and lifetime."""
    owner = owner_of(ctx, request)
    response = CreateDelegationTokenResponse(
        ErrorCode.NONE, *split_principal(owner), *requester(ctx.principal, version)
    )
    code = token_request_error(ctx)
    if code:
        return refused(response, code)
    tokens = ctx.services.logins and ctx.services.logins.tokens
    if not tokens:
        return refused(response, ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED)
    renewers = [f"{renewer.principal_type}:{renewer.principal_name}" for renewer in request.renewers]
    key = tokens.terms.secret

    def made(token: Token | Refusal) -> CreateDelegationTokenResponse:
        if isinstance(token, Refusal):
            return refused(response, token.code)
        response.issue_timestamp_ms = token.issue_timestamp
        response.expiry_timestamp_ms = token.expiration_timestamp
        response.max_timestamp_ms = token.max_timestamp
        response.token_id = token.token_id
        response.hmac = token_hmac(key, token.token_id)
        return response

    return map_pending(tokens.create(NewToken(owner, ctx.principal, renewers, request.max_lifetime_ms)), made)


def owner_of(ctx: RequestContext, request: CreateDelegationTokenRequest) -> str:
    """Return the owner of the new delegation token. By default, the owner is the requester."""
    if not request.owner_principal_name:
        return ctx.principal
    return f"{request.owner_principal_type}:{request.owner_principal_name}"


def refused(response: CreateDelegationTokenResponse, code: ErrorCode) -> CreateDelegationTokenResponse:
    """Turn `response` into an error response, without timestamps."""
    response.error_code = code
    response.issue_timestamp_ms = response.expiry_timestamp_ms = response.max_timestamp_ms = NO_TIME
    return response

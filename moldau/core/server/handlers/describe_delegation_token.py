"""DescribeDelegationToken v1-3 (KIP-48): lists tokens. v2: flexible. v3: the requester of each token.

A principal sees the tokens that it owns or may renew. Other tokens need DESCRIBE on the token or DESCRIBE_TOKENS on its
owner; without an authorizer all are visible, as in Kafka. Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.security.delegation_tokens import Token, is_owner_or_renewer, token_hmac, tokens
from moldau.core.protocol.messages.describe_delegation_token import (
    DescribedDelegationToken,
    DescribedDelegationTokenRenewer,
    DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse,
)
from moldau.core.server.authorization.access_check import AccessCheck
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.delegation_tokens import requester, split_principal, token_request_error
from moldau.security.acl import AclOperation, AclResourceType


@handles(DescribeDelegationTokenRequest)
def describe_delegation_token(
    ctx: RequestContext, request: DescribeDelegationTokenRequest, version: int
) -> DescribeDelegationTokenResponse:
    code = token_request_error(ctx)
    if code:
        return DescribeDelegationTokenResponse(code)
    manager = ctx.services.logins and ctx.services.logins.tokens
    if not manager:
        return DescribeDelegationTokenResponse(ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED)
    owners = None
    if request.owners is not None:
        owners = [f"{owner.principal_type}:{owner.principal_name}" for owner in request.owners]
    described = [
        _described(token, manager.terms.secret, version)
        for token in tokens(ctx.image)
        if (owners is None or any(is_owner_or_renewer(token, owner) for owner in owners)) and _may_see(ctx, token)
    ]
    return DescribeDelegationTokenResponse(ErrorCode.NONE, described)


def _may_see(ctx: RequestContext, token: Token) -> bool:
    if ctx.services.authorizer is None or is_owner_or_renewer(token, ctx.principal):
        return True
    name = token.token_id
    tenant = ctx.tenant
    if tenant is not None:
        if tenant.own_principal(token.owner) is None:
            return False
        name = tenant.stored_name(name)  # the tenant's ACLs store the token id with the tenant's prefix
    ask = AccessCheck(ctx)
    return ask.may(AclOperation.DESCRIBE, AclResourceType.DELEGATION_TOKEN, name) or ask.may(
        AclOperation.DESCRIBE_TOKENS, AclResourceType.USER, token.owner
    )


def _described(token: Token, key: str, version: int) -> DescribedDelegationToken:
    return DescribedDelegationToken(
        *split_principal(token.owner),
        *requester(token.requester, version),
        token.issue_timestamp,
        token.expiration_timestamp,
        token.max_timestamp,
        token.token_id,
        token_hmac(key, token.token_id),
        [DescribedDelegationTokenRenewer(*split_principal(renewer)) for renewer in token.renewers],
    )

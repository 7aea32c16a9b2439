"""ACL guards for the SCRAM credential, quota and delegation token APIs."""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.security.client_quotas import USER
from moldau.core.protocol.messages.alter_client_quotas import (
    AlterClientQuotasRequest,
    AlterClientQuotasResponse,
    AlterEntityData,
    AlterResponseEntryData,
)
from moldau.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    AlterUserScramCredentialsResult,
)
from moldau.core.protocol.messages.create_delegation_token import (
    CreateDelegationTokenRequest,
    CreateDelegationTokenResponse,
)
from moldau.core.server.authorization.access_check import AccessCheck
from moldau.core.server.dispatch.api_registry import Handler
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.guards.cluster_guards import CLUSTER_DENIED, CLUSTER_DENIED_TEXT, may_alter_users
from moldau.core.server.handlers.common.delegation_tokens import requester, split_principal, token_request_error
from moldau.core.server.handlers.create_delegation_token import owner_of, refused
from moldau.security.acl import AclOperation, AclResourceType
from moldau.security.tenants.tenant import Tenant


def alter_scram_credentials(
    handler: Handler, ctx: RequestContext, request: AlterUserScramCredentialsRequest, version: int
) -> Any:
    """Require ALTER on the cluster. A tenant may change only its own users."""
    names = dict.fromkeys([*(user.name for user in request.deletions), *(user.name for user in request.upsertions)])
    if may_alter_users(ctx, names):
        return handler(ctx, request, version)
    return AlterUserScramCredentialsResponse(
        results=[AlterUserScramCredentialsResult(name, CLUSTER_DENIED, CLUSTER_DENIED_TEXT) for name in names]
    )


def alter_quotas(handler: Handler, ctx: RequestContext, request: AlterClientQuotasRequest, version: int) -> Any:
    """Require ALTER_CONFIGS on the cluster. A tenant may change only the quotas of its own users."""
    tenant = ctx.tenant
    inside = tenant is None or all(_is_tenants(tenant, entry.entity) for entry in request.entries)
    if AccessCheck(ctx).cluster(AclOperation.ALTER_CONFIGS) and inside:
        return handler(ctx, request, version)
    return AlterClientQuotasResponse(
        entries=[AlterResponseEntryData(CLUSTER_DENIED, CLUSTER_DENIED_TEXT, entry.entity) for entry in request.entries]
    )


def _is_tenants(tenant: Tenant, entity: list[AlterEntityData]) -> bool:
    """Return whether a quota entity names one of the tenant's users.

    An empty entity or user name also passes, so that the handler can reject it.
    """
    user = {part.entity_type: part.entity_name for part in entity}.get(USER)
    return not entity or user == "" or tenant.own_user(user or "") is not None


def create_token(handler: Handler, ctx: RequestContext, request: CreateDelegationTokenRequest, version: int) -> Any:
    """Require CREATE_TOKENS on the token's owner, unless the owner is the requester (KIP-373).

    A user who belongs to user groups cannot create a token for their own account. A login with the token would belong
    to no groups, and would therefore bypass the DENY ACLs of the user's groups.
    """
    owner = owner_of(ctx, request)
    if ctx.principal_groups and owner == ctx.principal:
        code = ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED
    elif (
        token_request_error(ctx)
        or owner == ctx.principal
        or AccessCheck(ctx).may(AclOperation.CREATE_TOKENS, AclResourceType.USER, owner)
    ):
        return handler(ctx, request, version)
    else:
        code = ErrorCode.DELEGATION_TOKEN_AUTHORIZATION_FAILED
    response = CreateDelegationTokenResponse(0, *split_principal(owner), *requester(ctx.principal, version))
    return refused(response, code)

"""The owners, renewers and requesters of a tenant's delegation tokens are the tenant's users.

A token that an operator created for such a user is listed without the names of principals outside the tenant.

Implementation:
Token ids are random and not mapped.
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.create_delegation_token import (
    CreateDelegationTokenRequest,
    CreateDelegationTokenResponse,
)
from moldau.core.protocol.messages.describe_delegation_token import DescribeDelegationTokenRequest
from moldau.core.protocol.messages.expire_delegation_token import ExpireDelegationTokenRequest
from moldau.core.protocol.messages.renew_delegation_token import RenewDelegationTokenRequest
from moldau.core.server.handlers.create_delegation_token import refused
from moldau.core.server.tenants.declarations import Serve, declare
from moldau.core.server.tenants.fields import USER, FieldKind, unless_empty
from moldau.core.server.tenants.scope import TenantScope

TYPES = "principal_type owner_principal_type token_requester_principal_type"

OWNER = unless_empty(USER)  # no owner means the requester
# An operator may request a token for a tenant's user. The token is listed, without the operator's name.
REQUESTER = FieldKind(USER.inward, lambda scope, name, _: scope.tenant.own_user(name) or "")


def _reject_invalid_types(_scope: TenantScope, request: CreateDelegationTokenRequest, serve: Serve) -> Any:
    """A principal is split at its first colon, so a type with a colon would put text before the tenant's name."""
    types = [request.owner_principal_type or "", *(each.principal_type for each in request.renewers)]
    if any(":" in each for each in types):
        return refused(CreateDelegationTokenResponse(), ErrorCode.INVALID_PRINCIPAL_TYPE)
    return serve(request)


declare(
    CreateDelegationTokenRequest,
    plain=f"{TYPES} token_id hmac",
    request={"owner_principal_name": OWNER, "renewers.principal_name": USER},
    response={"principal_name": OWNER, "token_requester_principal_name": REQUESTER},
    outside=_reject_invalid_types,
)
declare(RenewDelegationTokenRequest, plain="hmac")
declare(ExpireDelegationTokenRequest, plain="hmac")
declare(
    DescribeDelegationTokenRequest,
    plain=f"{TYPES} token_id hmac",
    request={"owners.principal_name": USER},
    response={
        "tokens.principal_name": USER,
        "tokens.token_requester_principal_name": REQUESTER,
        "tokens.renewers.principal_name": USER,
    },
)

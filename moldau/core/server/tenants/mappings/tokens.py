"""Adds and removes a tenant's name prefix in the delegation token APIs.

The prefix applies to the user names of owners, renewers and requesters. Token ids are random, so they need no prefix.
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

OWNER = unless_empty(USER)  # an empty owner name means that the requester owns the token
# An operator may request a token for a tenant's user. The tenant then sees the token, but not the operator's name.
REQUESTER = FieldKind(USER.inward, lambda scope, name, _: scope.tenant.own_user(name) or "")


def _reject_invalid_types(_scope: TenantScope, request: CreateDelegationTokenRequest, serve: Serve) -> Any:
    """Reject a principal type that contains a colon.

    A principal is split at its first colon, so such a type could put text in front of the tenant's name.
    """
    types = [request.owner_principal_type or "", *(renewer.principal_type for renewer in request.renewers)]
    if any(":" in kind for kind in types):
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

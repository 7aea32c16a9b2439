"""CreateAcls v1-3: access control entries. v2: flexible. v3: resources of type user.

Each ACL gets its own result, in request order; an existing one is no error. An ACL with a value that only filters may
have fails all of them with UNKNOWN_SERVER_ERROR. Without an authorizer all fail with SECURITY_DISABLED.
Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import map_pending, with_weight
from moldau.core.metadata.security.acls import CreateAclOutcome
from moldau.core.protocol.messages.create_acls import AclCreationResult, CreateAclsRequest, CreateAclsResponse
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.acls import NO_AUTHORIZER, has_no_unknown
from moldau.core.server.network.session import CloseConnection
from moldau.security.acl import AclBinding


@handles(CreateAclsRequest)
def create_acls(
    ctx: RequestContext, request: CreateAclsRequest, version: int
) -> CreateAclsResponse | Pending[CreateAclsResponse]:
    wanted = [
        AclBinding(
            each.resource_type,
            each.resource_name,
            each.resource_pattern_type,
            each.principal,
            each.host,
            each.operation,
            each.permission_type,
        )
        for each in request.creations
    ]
    if not all(has_no_unknown(each.resource, each.pattern, each.operation, each.permission) for each in wanted):
        raise CloseConnection("an ACL has an UNKNOWN resource type, pattern type, operation or permission")
    if ctx.services.authorizer is None:
        return CreateAclsResponse(results=[_result(NO_AUTHORIZER) for _ in wanted])

    def decided(outcome: list[CreateAclOutcome] | Refusal) -> CreateAclsResponse:
        each = [outcome] * len(wanted) if isinstance(outcome, Refusal) else outcome
        return CreateAclsResponse(results=[_result(one) for one in each])

    return with_weight(map_pending(ctx.controller.create_acls(wanted), decided), len(wanted))


def _result(outcome: CreateAclOutcome) -> AclCreationResult:
    return AclCreationResult(ErrorCode.NONE, "") if outcome is None else AclCreationResult(*outcome[:2])

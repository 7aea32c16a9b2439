"""CreateAcls v1-3: creates access control entries. v2: flexible. v3: resources of type user.

Each ACL gets its own result, in request order. Creating an existing ACL succeeds. If one ACL has a value that is valid
only in filters, all ACLs fail with UNKNOWN_SERVER_ERROR. Without an authorizer, all fail with SECURITY_DISABLED.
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
from moldau.core.server.dispatch.outcomes import CloseConnection
from moldau.core.server.handlers.common.acls import NO_AUTHORIZER, has_no_unknown
from moldau.security.acl import AclBinding


@handles(CreateAclsRequest)
def create_acls(
    ctx: RequestContext, request: CreateAclsRequest, version: int
) -> CreateAclsResponse | Pending[CreateAclsResponse]:
    """Create the ACLs through the controller, and return one result per ACL."""
    wanted = [
        AclBinding(
            creation.resource_type,
            creation.resource_name,
            creation.resource_pattern_type,
            creation.principal,
            creation.host,
            creation.operation,
            creation.permission_type,
        )
        for creation in request.creations
    ]
    if not all(has_no_unknown(acl.resource, acl.pattern, acl.operation, acl.permission) for acl in wanted):
        raise CloseConnection("an ACL has an UNKNOWN resource type, pattern type, operation or permission")
    if ctx.services.authorizer is None:
        return CreateAclsResponse(results=[_result(NO_AUTHORIZER) for _ in wanted])

    def decided(outcome: list[CreateAclOutcome] | Refusal) -> CreateAclsResponse:
        results = [outcome] * len(wanted) if isinstance(outcome, Refusal) else outcome
        return CreateAclsResponse(results=[_result(result) for result in results])

    return with_weight(map_pending(ctx.controller.create_acls(wanted), decided), len(wanted))


def _result(outcome: CreateAclOutcome) -> AclCreationResult:
    return AclCreationResult(ErrorCode.NONE, "") if outcome is None else AclCreationResult(*outcome[:2])

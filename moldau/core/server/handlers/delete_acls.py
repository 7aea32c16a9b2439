"""DeleteAcls v1-3: deletes the ACLs that match filters. v2: flexible. v3: resources of type user.

Each filter's result lists all matching ACLs, even if an earlier filter matched them too. Without an authorizer, all
filters fail with SECURITY_DISABLED. Deviations: none known.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import map_pending, with_weight
from moldau.core.metadata.security.acls import DeleteAclsOutcome
from moldau.core.protocol.messages.delete_acls import (
    DeleteAclsFilterResult,
    DeleteAclsMatchingAcl,
    DeleteAclsRequest,
    DeleteAclsResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.acls import NO_AUTHORIZER, filter_of


@handles(DeleteAclsRequest)
def delete_acls(
    ctx: RequestContext, request: DeleteAclsRequest, version: int
) -> DeleteAclsResponse | Pending[DeleteAclsResponse]:
    filters = [filter_of(acl_filter, ctx.tenant) for acl_filter in request.filters]
    if ctx.services.authorizer is None:
        return DeleteAclsResponse(filter_results=[_result(NO_AUTHORIZER) for _ in filters])

    def decided(outcome: list[DeleteAclsOutcome] | Refusal) -> DeleteAclsResponse:
        results = [outcome] * len(filters) if isinstance(outcome, Refusal) else outcome
        return DeleteAclsResponse(filter_results=[_result(result) for result in results])

    return with_weight(map_pending(ctx.controller.delete_acls(filters), decided), len(filters))


def _result(deleted: DeleteAclsOutcome) -> DeleteAclsFilterResult:
    if isinstance(deleted, Refusal):
        return DeleteAclsFilterResult(deleted.code, deleted.message)
    return DeleteAclsFilterResult(
        ErrorCode.NONE, None, [DeleteAclsMatchingAcl(ErrorCode.NONE, None, *acl) for acl in deleted]
    )

"""DescribeAcls v1-3: lists the ACLs that match a filter. v2: flexible. v3: resources of type user.

Fails with SECURITY_DISABLED without an authorizer. Deviations: resources are ordered by the creation of their ACLs;
Kafka has no order.
"""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.describe_acls import (
    AclDescription,
    DescribeAclsRequest,
    DescribeAclsResource,
    DescribeAclsResponse,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext
from moldau.core.server.handlers.common.acls import filter_of


@handles(DescribeAclsRequest)
def describe_acls(ctx: RequestContext, request: DescribeAclsRequest, version: int) -> DescribeAclsResponse:
    acl_filter = filter_of(request, ctx.tenant)
    if ctx.services.authorizer is None:
        return DescribeAclsResponse(0, ErrorCode.SECURITY_DISABLED, "No Authorizer is configured on the broker")
    by_resource: dict[tuple[int, str, int], list[AclDescription]] = {}
    for acl in ctx.image.acls.values():
        if acl_filter.matches(acl):
            by_resource.setdefault(acl[:3], []).append(AclDescription(*acl[3:]))
    resources = [DescribeAclsResource(*resource, acls) for resource, acls in by_resource.items()]
    return DescribeAclsResponse(0, ErrorCode.NONE, "", resources)

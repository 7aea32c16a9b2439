"""Adds and removes the tenant's prefix in the ACL APIs. `moldau.security.tenants.acls` has the stored form.

This module does not restrict ACL filters to the tenant's own ACLs. The handlers do that, so that the controller can
find and delete ACLs in one step.
"""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.create_acls import AclCreation, AclCreationResult, CreateAclsRequest
from moldau.core.protocol.messages.delete_acls import DeleteAclsRequest, DeleteAclsResponse
from moldau.core.protocol.messages.describe_acls import DescribeAclsRequest, DescribeAclsResponse
from moldau.core.server.tenants.declarations import Serve, declare, rewriting
from moldau.core.server.tenants.fields import PLAIN, PRINCIPAL, FieldKind, changed
from moldau.core.server.tenants.partial_requests import rejecting
from moldau.core.server.tenants.scope import STRING_BYTES_MAX, TenantScope, fitting
from moldau.security.tenants.acls import own_resource, stored_filter_name, stored_resource

FILTER_NAME = FieldKind(
    lambda scope, name, wanted: fitting(stored_filter_name(scope.tenant, wanted.resource_type_filter, name)),
    PLAIN.outward,
)


# A tenant's wildcard is stored as a prefix pattern. The functions below therefore translate a resource's name and
# pattern type together.


def _stored(scope: TenantScope, acl: AclCreation) -> tuple[str, int] | None:
    """Return the stored resource name and pattern type of a tenant's ACL, or None if it is invalid."""
    return stored_resource(scope.tenant, acl.resource_type, acl.resource_name, acl.resource_pattern_type)


def _unstorable(scope: TenantScope, acl: AclCreation) -> AclCreationResult | None:
    """Check whether a tenant's ACL can be stored. Return the error result, or None if the ACL is acceptable."""
    stored = _stored(scope, acl)
    if stored is None:
        return AclCreationResult(ErrorCode.INVALID_REQUEST, "The name of a USER resource must be User:NAME or *.")
    if len(stored[0].encode(errors="replace")) > STRING_BYTES_MAX:
        text = f"The resource name is longer than {STRING_BYTES_MAX} bytes, including the tenant's prefix."
        return AclCreationResult(ErrorCode.INVALID_REQUEST, text)
    return None


def _create(scope: TenantScope, request: CreateAclsRequest, serve: Serve) -> Any:
    """Serve a tenant's CreateAcls with the resources converted to their stored form."""
    creations = [
        changed(acl, resource_name=stored[0], resource_pattern_type=stored[1])
        for acl in request.creations
        if (stored := _stored(scope, acl)) is not None
    ]
    return serve(changed(request, creations=creations))


def _own_rows(scope: TenantScope, rows: list[Any]) -> list[Any]:
    """Convert stored ACL resources to the tenant's view, dropping resources outside the tenant."""
    return [
        changed(row, resource_name=resource[0], pattern_type=resource[1])
        for row in rows
        if (resource := own_resource(scope.tenant, row.resource_type, row.resource_name, row.pattern_type)) is not None
    ]


def _own_described(scope: TenantScope, answer: DescribeAclsResponse) -> DescribeAclsResponse:
    """Remove the tenant's prefix from the resources in a DescribeAcls response."""
    return changed(answer, resources=_own_rows(scope, answer.resources))


def _own_deleted(scope: TenantScope, answer: DeleteAclsResponse) -> DeleteAclsResponse:
    """Remove the tenant's prefix from the resources in a DeleteAcls response."""
    results = [changed(row, matching_acls=_own_rows(scope, row.matching_acls)) for row in answer.filter_results]
    return changed(answer, filter_results=results)


declare(
    CreateAclsRequest,
    plain="resource_name host",
    request={"creations.principal": PRINCIPAL},
    outside=rejecting("creations", "results", _unstorable),
    inside=_create,
)
declare(
    DescribeAclsRequest,
    plain="resource_name host host_filter",
    request={"resource_name_filter": FILTER_NAME, "principal_filter": PRINCIPAL},
    response={"resources.acls.principal": PRINCIPAL},
    inside=rewriting(_own_described),
)
declare(
    DeleteAclsRequest,
    plain="resource_name host host_filter",
    request={"filters.resource_name_filter": FILTER_NAME, "filters.principal_filter": PRINCIPAL},
    response={"filter_results.matching_acls.principal": PRINCIPAL},
    inside=rewriting(_own_deleted),
)

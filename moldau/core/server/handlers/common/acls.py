"""Validates and converts the ACLs and ACL filters in requests."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.protocol.messages.delete_acls import DeleteAclsFilter
from moldau.core.protocol.messages.describe_acls import DescribeAclsRequest
from moldau.core.server.dispatch.outcomes import CloseConnection
from moldau.security.acl import AclFilter
from moldau.security.tenants.acls import TenantAclFilter
from moldau.security.tenants.tenant import Tenant

NO_AUTHORIZER = Refusal(ErrorCode.SECURITY_DISABLED, "No Authorizer is configured.")


def has_no_unknown(resource: int, pattern: int, operation: int, permission: int) -> bool:
    """Return whether no field of an ACL is 0 (UNKNOWN). Kafka treats such a request as malformed."""
    return 0 not in (resource, pattern, operation, permission)


def filter_of(wire: DescribeAclsRequest | DeleteAclsFilter, tenant: Tenant | None) -> AclFilter:
    """Convert a filter, or raise CloseConnection if it is invalid. A tenant's filter matches only its own ACLs."""
    if not has_no_unknown(wire.resource_type_filter, wire.pattern_type_filter, wire.operation, wire.permission_type):
        raise CloseConnection("an ACL filter has an UNKNOWN resource type, pattern type, operation or permission")
    wanted = AclFilter(
        wire.resource_type_filter,
        wire.resource_name_filter,
        wire.pattern_type_filter,
        wire.principal_filter,
        wire.host_filter,
        wire.operation,
        wire.permission_type,
    )
    return wanted if tenant is None else TenantAclFilter.of(tenant, wanted)

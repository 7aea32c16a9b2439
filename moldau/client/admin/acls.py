"""Describe, create and delete ACLs. Rejections are raised as KafkaError.

This module encodes its requests itself, because confluent-kafka does not know every resource type.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from moldau.client.admin.configs import BROKER_RESOURCE, describe_configs
from moldau.client.config import Connection
from moldau.client.errors import checked, raise_for_error
from moldau.client.net.broker_pool import BrokerPool, ask_cluster
from moldau.core.protocol.messages.create_acls import AclCreation, CreateAclsRequest, CreateAclsResponse
from moldau.core.protocol.messages.delete_acls import DeleteAclsFilter, DeleteAclsRequest, DeleteAclsResponse
from moldau.core.protocol.messages.describe_acls import DescribeAclsRequest, DescribeAclsResponse
from moldau.security.acl import (
    AclBinding,
    AclFilter,
    AclOperation,
    AclPermissionType,
    AclResourceType,
    Authorizer,
    PatternType,
)
from moldau.security.acl_text import word

SUPER_USERS = "super.users"
ALLOW_WITHOUT_ACL = "allow.everyone.if.no.acl.found"


class AuthorizerSettings(NamedTuple):
    """The broker configs that affect authorization. A field is None if the broker does not reveal it."""

    super_users: frozenset[str] | None
    allow_without_acl: bool | None

    def authorizer(self, acls: Sequence[AclBinding]) -> Authorizer:
        """Return an authorizer that decides like the broker, as far as the broker's configs are known."""
        return Authorizer(
            acls, super_users=self.super_users or frozenset(), allow_without_acl=bool(self.allow_without_acl)
        )


def acls(connection: Connection, wanted: AclFilter | None = None) -> list[AclBinding]:
    """Return the ACLs that match the filter `wanted`, or all ACLs if there is no filter."""
    response = checked(ask_cluster(connection, DescribeAclsRequest(*(wanted or AclFilter())), DescribeAclsResponse))
    return sorted(
        AclBinding(
            resource.resource_type,
            resource.resource_name,
            resource.pattern_type,
            acl.principal,
            acl.host,
            acl.operation,
            acl.permission_type,
        )
        for resource in response.resources
        for acl in resource.acls
    )


def acl_row(acl: AclBinding) -> dict[str, str]:
    """Return an ACL as a table row. The row uses the same terms as `moldau acl create`."""
    return {
        "permission": word(AclPermissionType(acl.permission)),
        "principal": acl.principal,
        "host": acl.host,
        "operation": word(AclOperation(acl.operation)),
        "resource": word(AclResourceType(acl.resource)),
        "pattern": word(PatternType(acl.pattern)),
        "name": acl.name,
    }


def create_acls(connection: Connection, wanted: Sequence[AclBinding]) -> None:
    """Create the ACLs that do not exist yet.

    If some are rejected, the rest are still created and the first error is raised.
    """
    response = ask_cluster(connection, CreateAclsRequest([AclCreation(*acl) for acl in wanted]), CreateAclsResponse)
    for result in response.results:
        raise_for_error(result.error_code, result.error_message)


def delete_acls(connection: Connection, filters: Sequence[AclFilter]) -> int:
    """Delete the matching ACLs and return their number."""
    request = DeleteAclsRequest([DeleteAclsFilter(*acl) for acl in filters])
    response = ask_cluster(connection, request, DeleteAclsResponse)
    for result in response.filter_results:
        raise_for_error(result.error_code, result.error_message)
        for acl in result.matching_acls:
            raise_for_error(acl.error_code, acl.error_message)
    return sum(len(result.matching_acls) for result in response.filter_results)


def authorizer_settings(connection: Connection) -> AuthorizerSettings:
    """Read the authorization configs from one broker. The values are None if the user may not read them."""
    with BrokerPool(connection) as brokers:
        node = min(brokers.nodes())
        results = describe_configs(brokers.node(node), BROKER_RESOURCE, [str(node)], [SUPER_USERS, ALLOW_WITHOUT_ACL])
    values = {row.name: row.value for result in results for row in result.configs if not row.is_sensitive}
    open_to_all = None if values.get(ALLOW_WITHOUT_ACL) is None else values[ALLOW_WITHOUT_ACL] == "true"
    if SUPER_USERS not in values:
        return AuthorizerSettings(None, open_to_all)
    users = frozenset(user.strip() for user in (values[SUPER_USERS] or "").split(";") if user.strip())
    return AuthorizerSettings(users, bool(open_to_all))

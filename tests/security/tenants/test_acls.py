"""A tenant's ACL filters select what they would select in a cluster of its own."""

from __future__ import annotations

from itertools import product

import pytest

from moldau.security.acl import AclBinding, AclFilter, AclOperation, AclPermissionType, AclResourceType, PatternType
from moldau.security.tenants.acls import TenantAclFilter, own_resource, stored_filter_name, stored_resource
from moldau.security.tenants.tenant import Tenant

RED = Tenant(name="red")
BLUE = Tenant(name="blue")
NAMES = ("*", "o", "orders", "red.", "red.orders", "blue.o", "kafka-cluster", "User:", "User:a", "User:ab", "User:*")
RESOURCES = [each for each in AclResourceType if each > AclResourceType.ANY]
PATTERNS = (PatternType.LITERAL, PatternType.PREFIXED)


def acl(resource: int, name: str, pattern: int, principal: str) -> AclBinding:
    return AclBinding(resource, name, pattern, principal, "*", AclOperation.READ, AclPermissionType.ALLOW)


def written_by(tenant: Tenant) -> dict[AclBinding, AclBinding]:
    """The tenant's ACLs by their stored form."""
    return {
        acl(resource, *stored, tenant.stored_principal("User:*")): acl(resource, name, pattern, "User:*")
        for resource, name, pattern in product(RESOURCES, NAMES, PATTERNS)
        if (stored := stored_resource(tenant, resource, name, pattern)) is not None
    }


def test_every_pattern_reads_back_and_stays_inside_the_tenant() -> None:
    for stored, own in written_by(RED).items():
        assert own_resource(RED, *stored[:3]) == (own.name, own.pattern)
        assert stored.resource == AclResourceType.CLUSTER or stored.name.startswith(("red.", "User:red/"))


@pytest.mark.slow
def test_every_filter_selects_the_same_acls_as_without_tenants_and_no_others() -> None:
    own = written_by(RED)
    others = [
        *written_by(BLUE),
        acl(AclResourceType.TOPIC, "red.orders", PatternType.LITERAL, "User:ops"),
        *(acl(AclResourceType.TOPIC, name, PatternType.LITERAL, "User:red/a") for name in ("*", "red.", "red.*")),
        acl(AclResourceType.TOPIC, "re", PatternType.PREFIXED, "User:red/a"),
    ]
    kinds = (AclResourceType.ANY, AclResourceType.TOPIC, AclResourceType.CLUSTER, AclResourceType.USER)
    for resource, name, pattern in product(kinds, (None, "", *NAMES), list(PatternType)[1:]):
        stored_name = None if name is None else stored_filter_name(RED, resource, name)
        confined = TenantAclFilter.of(RED, AclFilter(resource, stored_name, pattern))
        plain = AclFilter(resource, name, pattern)
        assert list(filter(confined.matches, [*own, *others])) == [each for each in own if plain.matches(own[each])]

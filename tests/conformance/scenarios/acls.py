"""Access control entries where no authorizer is set. With one:
tests/core/server/authorization/test_against_kafka.py.
"""

from __future__ import annotations

from moldau.core.protocol.messages import create_acls, delete_acls, describe_acls
from tests.conformance.asking import Ask, scenario

VERSIONS = (1, 2, 3)


@scenario
def acls_are_not_made_without_an_authorizer(ask: Ask) -> None:
    """Each entry is refused, whatever it is."""
    entries = [create_acls.AclCreation(2, name, 3, "User:alice", "*", 3, 3) for name in ("a", "")]
    for version in VERSIONS:
        ask.call(create_acls.CreateAclsRequest(entries), create_acls.CreateAclsResponse, version)


@scenario
def acls_are_not_deleted_without_an_authorizer(ask: Ask) -> None:
    """Each filter is refused, also one with a pattern type that nobody knows."""
    filters = [delete_acls.DeleteAclsFilter(2, "a", pattern, None, None, 1, 1) for pattern in (3, 99)]
    for version in VERSIONS:
        ask.call(delete_acls.DeleteAclsRequest(filters), delete_acls.DeleteAclsResponse, version)


@scenario
def acls_are_not_described_without_an_authorizer(ask: Ask) -> None:
    """Nor is there a list of them."""
    for version in VERSIONS:
        ask.call(
            describe_acls.DescribeAclsRequest(2, "a", 3, None, None, 1, 1), describe_acls.DescribeAclsResponse, version
        )

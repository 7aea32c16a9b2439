"""What the handlers of access control entries share."""

from __future__ import annotations

from moldau.core.protocol.messages.delete_acls import DeleteAclsFilter
from moldau.core.server.handlers.common.acls import filter_of, has_no_unknown
from moldau.security.acl import AclFilter


def test_zero_in_any_acl_field_counts_as_unknown() -> None:
    assert has_no_unknown(resource=2, pattern=3, operation=3, permission=3)
    assert has_no_unknown(resource=99, pattern=3, operation=3, permission=3)
    assert not any(
        [
            has_no_unknown(resource=0, pattern=3, operation=3, permission=3),
            has_no_unknown(resource=2, pattern=0, operation=3, permission=3),
            has_no_unknown(resource=2, pattern=3, operation=0, permission=3),
            has_no_unknown(resource=2, pattern=3, operation=3, permission=0),
        ]
    )


def test_a_request_filter_becomes_an_acl_filter() -> None:
    assert filter_of(DeleteAclsFilter(2, "t", 4, "User:a", "h", 3, 2), None) == AclFilter(
        resource=2, name="t", pattern=4, principal="User:a", host="h", operation=3, permission=2
    )

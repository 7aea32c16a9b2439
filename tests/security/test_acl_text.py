"""Entries as sentences, there and back."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.security.acl import CLUSTER_NAME, AclBinding, AclOperation, AclPermissionType, AclResourceType, PatternType
from moldau.security.acl_text import (
    OPERATIONS,
    PERMISSIONS,
    RESOURCE_TYPES,
    AclSyntaxError,
    entries,
    format_acl,
    parse,
    text,
)

NAMES = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=12) | st.sampled_from(
    ["prefixed", "from", "on", "*", 'a "b"', "a b", "#", "\\"]
)


@st.composite
def acls(draw: st.DrawFn) -> AclBinding:
    kind = draw(st.sampled_from(RESOURCE_TYPES))
    cluster = kind == AclResourceType.CLUSTER
    return AclBinding(
        resource=kind,
        name=CLUSTER_NAME if cluster else draw(NAMES),
        pattern=PatternType.LITERAL if cluster else draw(st.sampled_from([PatternType.LITERAL, PatternType.PREFIXED])),
        principal=f"User:{draw(NAMES)}",
        host=draw(st.just("*") | NAMES),
        operation=draw(st.sampled_from(OPERATIONS)),
        permission=draw(st.sampled_from(PERMISSIONS)),
    )


@given(st.lists(acls(), max_size=5, unique=True))
def test_acls_round_trip_through_text(some: list[AclBinding]) -> None:
    written = text(some)
    assert len(written.splitlines()) == len(some)
    assert sorted(parse(written)) == sorted(some)
    assert text(reversed(some)) == written


def test_a_line_may_have_several_operations_and_a_comment() -> None:
    found = parse(
        "# who reads\n\n  allow User:alice read,write on topic orders  # both\nallow User:alice READ on topic orders"
    )
    assert [each.operation for each in found] == [AclOperation.READ, AclOperation.WRITE]
    assert format_acl(found[0]) == "allow User:alice read on topic orders"


def test_the_cluster_has_one_name() -> None:
    (acl,) = entries(["deny", "User:*", "all", "on", "cluster", "from", "10.0.0.1"])
    assert acl == AclBinding(
        AclResourceType.CLUSTER,
        CLUSTER_NAME,
        PatternType.LITERAL,
        principal="User:*",
        host="10.0.0.1",
        operation=AclOperation.ALL,
        permission=AclPermissionType.DENY,
    )


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("allow User:alice read topic", "expected an ACL of the form"),
        ("permit User:alice read on topic t", "permit is not a valid permission: use one of allow, deny"),
        ("allow alice read on topic t", "write User:alice"),
        ("allow User:alice peek on topic t", "peek is not a valid operation"),
        ("allow User:alice read on table t", "table is not a valid resource type"),
        ("allow User:alice read on topic", "after topic, expected"),
        ("allow User:alice read on topic a b c d e", "after topic, expected"),
        ('allow "User:alice read on topic t', "a quote is not closed"),
        ('allow "User:\\x" read on topic t', "not a valid JSON string"),
    ],
)
def test_a_malformed_entry_is_rejected_with_its_line(line: str, words: str) -> None:
    with pytest.raises(AclSyntaxError, match=words) as raised:
        parse(f"# first\n{line}")
    assert str(raised.value).startswith("line 2: ")


@pytest.mark.parametrize(
    ("written", "name"), [("app#2", "app#2"), ("app#", "app#"), ("app #2", "app"), ("app# a comment", "app")]
)
def test_a_number_sign_inside_a_name_begins_no_comment(written, name):
    rule = "allow User:bob read on group "
    assert parse(rule + written) == parse(f'{rule}"{name}"')


def test_kafkas_spelling_of_operations_and_resource_types_is_accepted() -> None:
    kafka = "allow User:a DescribeConfigs,ClusterAction on Cluster\nallow User:a Write on TransactionalId t"
    ours = "allow User:a describe-configs,cluster-action on cluster\nallow User:a write on transactional-id t"
    assert parse(kafka) == parse(ours)

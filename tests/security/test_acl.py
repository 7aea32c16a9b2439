"""The authorizer against a model that looks at every entry, and the rules by name."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from moldau.security.acl import (
    AclBinding,
    AclFilter,
    AclOperation,
    AclPermissionType,
    AclResourceType,
    Authorizer,
    PatternType,
)
from tests.support.security.acl_model import IMPLIED, model

NAMES = ["*", "a", "ab", "abc", "b"]
PRINCIPALS = ["User:*", "User:alice", "User:bob"]
HOSTS = ["*", "10.0.0.1", "10.0.0.2"]
OPERATIONS = [*AclOperation][2:]

BINDINGS = st.builds(
    AclBinding,
    st.sampled_from([AclResourceType.TOPIC, AclResourceType.GROUP]),
    st.sampled_from(NAMES),
    st.sampled_from([PatternType.LITERAL, PatternType.PREFIXED]),
    st.sampled_from(PRINCIPALS),
    st.sampled_from(HOSTS),
    st.sampled_from(OPERATIONS),
    st.sampled_from([AclPermissionType.DENY, AclPermissionType.ALLOW]),
)


QUESTIONS = st.tuples(
    st.sampled_from(PRINCIPALS[1:]),
    st.sampled_from(HOSTS[1:]),
    st.sampled_from(OPERATIONS[1:]),
    st.sampled_from([AclResourceType.TOPIC, AclResourceType.GROUP]),
    st.sampled_from(NAMES),
)


@given(st.lists(BINDINGS, max_size=8), st.lists(QUESTIONS, max_size=8), st.booleans())
def test_decisions_equal_those_of_a_model(
    acls: list[AclBinding], questions: list[tuple[str, str, int, int, str]], open_without: bool
) -> None:
    authorizer = Authorizer(acls, allow_without_acl=open_without)
    for question in questions:
        expected = model(acls, question, open_without=open_without)
        assert authorizer.allows(*question) is expected
        assert authorizer.allows(*question) is expected  # the second time from memory
        explanation = authorizer.explain(*question)
        assert explanation.allowed is expected
        if explanation.acl is not None:
            assert explanation.acl in acls
            assert (explanation.acl.permission == AclPermissionType.ALLOW) is expected


@given(st.lists(BINDINGS, max_size=6), QUESTIONS)
def test_a_super_user_is_allowed_everything(acls: list[AclBinding], question: tuple[str, str, int, int, str]) -> None:
    assert Authorizer(acls, super_users=frozenset({question[0]})).allows(*question)


@given(st.lists(BINDINGS, max_size=8), QUESTIONS)
def test_access_to_one_resource_implies_access_to_some_resource(
    acls: list[AclBinding], question: tuple[str, str, int, int, str]
) -> None:
    principal, host, operation, resource, _ = question
    authorizer = Authorizer(acls)
    may = [acl.name for acl in acls if authorizer.allows(principal, host, operation, resource, acl.name + "z")]
    if may and operation not in IMPLIED:
        assert authorizer.allows_any_resource(principal, host, operation, resource)


def entry(
    name: str, pattern: PatternType, permission: AclPermissionType, operation: AclOperation = AclOperation.WRITE
) -> AclBinding:
    return AclBinding(
        AclResourceType.TOPIC,
        name,
        pattern,
        principal="User:alice",
        host="*",
        operation=operation,
        permission=permission,
    )


def some(*acls: AclBinding) -> bool:
    return Authorizer(acls).allows_any_resource("User:alice", "h", AclOperation.WRITE, AclResourceType.TOPIC)


def test_access_to_some_resource_needs_an_allow_that_no_deny_covers() -> None:
    literal = PatternType.LITERAL
    prefixed = PatternType.PREFIXED
    allow = AclPermissionType.ALLOW
    deny = AclPermissionType.DENY
    assert not some()
    assert some(entry("a", literal, allow))
    assert not some(entry("a", literal, allow), entry("a", literal, deny))
    assert not some(entry("abc", literal, allow), entry("ab", prefixed, deny))
    assert some(entry("ab", prefixed, allow), entry("abc", prefixed, deny))
    assert not some(entry("ab", prefixed, allow), entry("*", literal, deny))
    assert some(entry("*", literal, allow), entry("a", prefixed, deny))
    assert not some(entry("a", literal, allow, AclOperation.READ))


def test_authorized_operations_are_a_bit_field() -> None:
    authorizer = Authorizer(
        [entry("a", PatternType.LITERAL, AclPermissionType.ALLOW)], super_users=frozenset({"User:root"})
    )
    assert authorizer.operations("User:alice", "h", AclResourceType.TOPIC, "a") == 1 << AclOperation.WRITE | 1 << 8
    assert authorizer.operations("User:root", "h", AclResourceType.TOPIC, "a") == 3576
    assert authorizer.operations("User:root", "h", AclResourceType.GROUP, "g") == 3400
    assert authorizer.operations("User:root", "h", AclResourceType.CLUSTER, "kafka-cluster") == 8096


def test_the_decision_cache_is_bounded(monkeypatch: object) -> None:
    from moldau.security import acl

    monkeypatch.setattr(acl, "CACHE_MAX", 3)  # type: ignore[attr-defined]
    authorizer = Authorizer([entry("t", PatternType.PREFIXED, AclPermissionType.ALLOW)])
    assert all(
        authorizer.allows("User:alice", "h", AclOperation.WRITE, AclResourceType.TOPIC, f"t{n}") for n in range(10)
    )
    assert len(authorizer._cache) <= 3


def test_an_empty_name_and_any_resource_are_cached_separately() -> None:
    """A request may well name a topic that is called nothing."""
    allow = entry("a", PatternType.LITERAL, AclPermissionType.ALLOW)
    for first in ("named", "some"):
        authorizer = Authorizer([allow])
        asks = {
            "named": lambda one=authorizer: one.allows(
                "User:alice", "h", AclOperation.WRITE, AclResourceType.TOPIC, ""
            ),
            "some": lambda one=authorizer: one.allows_any_resource(
                "User:alice", "h", AclOperation.WRITE, AclResourceType.TOPIC
            ),
        }
        asks[first]()
        assert {kind: ask() for kind, ask in asks.items()} == {"named": False, "some": True}


def test_very_long_names_are_not_cached() -> None:
    """A request may name what it likes, as long as it likes."""
    authorizer = Authorizer([entry("t", PatternType.PREFIXED, AclPermissionType.ALLOW)])
    for size in (10, 100_000):
        assert authorizer.allows("User:alice", "h", AclOperation.WRITE, AclResourceType.TOPIC, "t" * size)
        assert not authorizer.allows("User:alice", "h", AclOperation.READ, AclResourceType.TOPIC, "t" * size)
    assert sum(len(key[-1]) for key in authorizer._cache) < 100


def filtered(acls: list[AclBinding], **filters: object) -> list[AclBinding]:
    meant = AclFilter(**filters)  # type: ignore[arg-type]
    return [acl for acl in acls if meant.matches(acl)]


def test_a_filter_selects_acls_by_each_of_its_fields() -> None:
    everything = entry("*", PatternType.LITERAL, AclPermissionType.ALLOW)
    literal = entry("abc", PatternType.LITERAL, AclPermissionType.DENY)
    prefixed = entry("ab", PatternType.PREFIXED, AclPermissionType.ALLOW, AclOperation.READ)
    acls = [everything, literal, prefixed]
    assert filtered(acls) == acls
    assert filtered(acls, name="abc") == [literal]
    assert filtered(acls, name="abc", pattern=PatternType.MATCH) == acls
    assert filtered(acls, name="abd", pattern=PatternType.MATCH) == [everything, prefixed]
    assert filtered(acls, name="ab", pattern=PatternType.PREFIXED) == [prefixed]
    assert filtered(acls, name="ab", pattern=PatternType.LITERAL) == []
    assert filtered(acls, pattern=PatternType.LITERAL) == [everything, literal]
    assert filtered(acls, permission=AclPermissionType.DENY) == [literal]
    assert filtered(acls, operation=AclOperation.READ) == [prefixed]
    assert filtered(acls, resource=AclResourceType.GROUP) == []
    assert filtered(acls, principal="User:bob") == []
    assert filtered(acls, host="*") == acls

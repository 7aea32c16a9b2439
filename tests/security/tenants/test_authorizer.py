"""The authorizer of a cluster with tenants."""

from __future__ import annotations

import random
from dataclasses import replace
from itertools import product

from moldau.security import acl_text
from moldau.security.acl import CLUSTER_NAME, AclBinding, AclOperation, AclResourceType, Authorizer, PatternType
from moldau.security.tenants.authorizer import SHARED_OPERATIONS, TenantAuthorizer
from moldau.security.tenants.tenant import Tenant

TOPIC = AclResourceType.TOPIC
GROUP = AclResourceType.GROUP
CLUSTER = AclResourceType.CLUSTER
READ = AclOperation.READ
WRITE = AclOperation.WRITE
ADMINS = frozenset({"User:admin", "Group:leads"})
TENANTS = {
    "red": Tenant(name="red", admins=ADMINS),
    "blue": Tenant(name="blue", admins=ADMINS, shares={"theirs": "red.a"}),
}
PRINCIPALS = ("User:x", "User:*", "User:red/x", "User:red/*", "User:blue/x", "User:blue/*", "User:gone/x")
NAMES = ("*", "r", "red.", "red.a", "blue.", "blue.a", "a")
RESOURCES = [*product((TOPIC, GROUP), ("red.a", "red.b", "blue.a", "a", "__consumer_offsets")), (CLUSTER, CLUSTER_NAME)]


def authorizer(rules: str, tenants: dict[str, Tenant] = TENANTS, *, open_to_all: bool = False) -> TenantAuthorizer:
    acls = {bytes([at]): acl for at, acl in enumerate(acl_text.parse(rules.replace(";", "\n")))}
    supers = frozenset({"User:root", "User:red/root"})
    return TenantAuthorizer(acls, tenants, super_users=supers, allow_without_acl=open_to_all)


def decisions(judge: Authorizer, principal: str) -> list[bool]:
    found = [judge.allows(principal, "h", operation, *each) for operation in (READ, WRITE) for each in RESOURCES]
    return [*found, judge.allows_any_resource(principal, "h", WRITE, TOPIC)]


def random_acl(rng: random.Random) -> AclBinding:
    kind = rng.choice((TOPIC, GROUP, CLUSTER))
    name = CLUSTER_NAME if kind == CLUSTER else rng.choice(NAMES)
    pattern = rng.choice((PatternType.LITERAL, PatternType.PREFIXED))
    return AclBinding(
        resource=kind,
        name=name,
        pattern=pattern,
        principal=rng.choice(PRINCIPALS),
        host="*",
        operation=rng.choice((2, 3, 4)),
        permission=rng.choice((2, 3, 3)),
    )


def test_only_a_tenants_own_acls_decide_for_it_and_for_nobody_else() -> None:
    rng = random.Random(1)
    acls: dict[bytes, AclBinding] = {}
    judge = None
    for step in range(150):
        acls = {key: acl for key, acl in acls.items() if rng.random() > 0.1} | {rng.randbytes(8): random_acl(rng)}
        tenants = TENANTS if step % 7 else {**TENANTS, "gone": Tenant(name="gone")}
        judge = TenantAuthorizer(acls, tenants, allow_without_acl=step % 5 == 0, previous=judge)
        for principal in ("User:x", "User:red/x", "User:gone/x"):
            owner = next((name for name in tenants if f":{name}/" in principal), None)
            own = {
                key: acl
                for key, acl in acls.items()
                if owner == next((name for name in tenants if f":{name}/" in acl.principal), None)
            }
            alone = TenantAuthorizer(own, tenants, allow_without_acl=step % 5 == 0)
            assert decisions(judge, principal) == decisions(alone, principal)
        outside = [each for each in RESOURCES[:-1] if not each[1].startswith("red.")]
        assert not any(judge.allows("User:red/x", "h", AclOperation.DESCRIBE, *each) for each in outside)


def test_wildcard_acls_and_open_access_do_not_apply_to_tenants() -> None:
    judge = authorizer("allow User:* all on topic *; allow User:red/x write on topic blue.a", open_to_all=True)
    assert not any(decisions(judge, "User:red/x") + decisions(judge, "User:red/root"))
    assert all(decisions(judge, "User:root"))
    assert judge.allows("User:x", "h", READ, GROUP, "a")
    assert not judge.allows("User:x", "h", READ, GROUP, "red.a")


def test_administrators_may_do_everything_inside() -> None:
    judge = authorizer("allow User:red/admin all on cluster")
    for principal, groups in (("User:red/admin", frozenset[str]()), ("User:red/x", frozenset({"Group:red/leads"}))):
        assert judge.allows(principal, "h", AclOperation.DELETE, TOPIC, "red.a", groups)
        assert judge.allows(principal, "h", AclOperation.ALTER, CLUSTER, CLUSTER_NAME, groups)
        assert not judge.allows(principal, "h", AclOperation.CLUSTER_ACTION, CLUSTER, CLUSTER_NAME, groups)
        assert judge.allows(principal, "h", AclOperation.CREATE_TOKENS, AclResourceType.USER, "User:red/y", groups)
        assert not judge.allows(principal, "h", AclOperation.CREATE_TOKENS, AclResourceType.USER, "User:root", groups)
    assert not any(decisions(authorizer("", {"red": replace(TENANTS["red"], suspended=True)}), "User:red/admin"))


def test_a_shared_topic_is_only_read_and_only_by_the_readers_acls() -> None:
    judge = authorizer("allow User:blue/x read on topic blue.theirs; allow User:blue/y read on topic red.a")
    assert judge.operations("User:blue/admin", "h", TOPIC, "red.a") == sum(1 << each for each in SHARED_OPERATIONS)
    assert judge.allows("User:blue/x", "h", READ, TOPIC, "red.a")
    assert not judge.allows("User:blue/y", "h", READ, TOPIC, "red.a")
    assert not judge.allows("User:blue/admin", "h", READ, GROUP, "red.a")
    assert not judge.reaches("User:blue/admin", AclOperation.DELETE, TOPIC, "red.a")
    revoked = TenantAuthorizer({}, {**TENANTS, "blue": replace(TENANTS["blue"], shares={})}, previous=judge)
    assert not revoked.allows("User:blue/admin", "h", READ, TOPIC, "red.a")


def test_a_denied_group_wins() -> None:
    judge = Authorizer(acl_text.parse("allow User:x write on topic a\ndeny Group:guests all on topic *"))
    for groups, expected in ((frozenset[str](), True), (frozenset({"Group:guests"}), False)):
        assert judge.allows("User:x", "h", WRITE, TOPIC, "a", groups) is expected
        assert judge.allows_any_resource("User:x", "h", WRITE, TOPIC, groups) is expected

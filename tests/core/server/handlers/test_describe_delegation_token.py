"""DescribeDelegationToken: one's own, and others' for who may see them."""

from __future__ import annotations

from pathlib import Path

from moldau.core.config.broker_config import STANDARD_AUTHORIZER
from moldau.core.protocol.messages.create_acls import AclCreation, CreateAclsRequest, CreateAclsResponse
from moldau.core.protocol.messages.create_delegation_token import CreatableRenewers
from moldau.core.protocol.messages.describe_delegation_token import (
    DescribeDelegationTokenOwner,
    DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse,
)
from moldau.security.acl import AclOperation, AclPermissionType, AclResourceType, PatternType
from tests.support.brokers.in_process import InProcessBroker
from tests.support.security.sasl_logins import SETTINGS, by_password, new_token
from tests.support.wire.connection import Wire


def seen(wire: Wire, *owners: str, everybody: bool = False) -> list[tuple[str, str]]:
    """(owner, requester) of the tokens that are shown."""
    asked = None if everybody else [DescribeDelegationTokenOwner("User", name) for name in owners]
    answer = wire.call(DescribeDelegationTokenRequest(asked), DescribeDelegationTokenResponse, 3)
    assert answer.error_code == 0
    assert all(len(each.hmac) == 64 for each in answer.tokens)
    return sorted((each.principal_name, each.token_requester_principal_name) for each in answer.tokens)


def test_a_user_sees_only_the_tokens_that_concern_them(tmp_path: Path) -> None:
    guarded = {"authorizer.class.name": STANDARD_AUTHORIZER, "super.users": "User:alice"}
    with (
        InProcessBroker(tmp_path, {**SETTINGS, **guarded}) as broker,
        broker.connect() as alice,
        broker.connect() as bob,
    ):
        by_password(alice, "alice", "secret")
        by_password(bob, "bob", "b")
        new_token(alice)
        new_token(alice, renewers=[CreatableRenewers("User", "bob")])
        new_token(alice, owner_principal_type="User", owner_principal_name="carol")
        new_token(bob)
        refused = new_token(bob, owner_principal_type="User", owner_principal_name="carol")
        assert (refused.error_code, refused.issue_timestamp_ms) == (65, -1)
        everybodys = [("alice", "alice"), ("alice", "alice"), ("bob", "bob"), ("carol", "alice")]
        assert seen(alice, everybody=True) == everybodys
        assert seen(bob, everybody=True) == [("alice", "alice"), ("bob", "bob")]
        assert seen(alice, "bob") == [("alice", "alice"), ("bob", "bob")]
        assert seen(bob, "carol") == []
        assert seen(alice) == []
        for operation in (AclOperation.CREATE_TOKENS, AclOperation.DESCRIBE_TOKENS):
            entry = AclCreation(
                AclResourceType.USER,
                "User:carol",
                PatternType.LITERAL,
                "User:bob",
                "*",
                operation,
                AclPermissionType.ALLOW,
            )
            assert alice.call(CreateAclsRequest([entry]), CreateAclsResponse, 3).results[0].error_code == 0
        assert new_token(bob, owner_principal_type="User", owner_principal_name="carol").error_code == 0
        assert seen(bob, "carol") == [("carol", "alice"), ("carol", "bob")]
        old = alice.call(DescribeDelegationTokenRequest(None), DescribeDelegationTokenResponse, 1)
        assert len(old.tokens) == 5


def test_an_anonymous_client_cannot_describe_tokens(wire: Wire) -> None:
    answer = wire.call(DescribeDelegationTokenRequest(), DescribeDelegationTokenResponse, 2)
    assert (answer.error_code, answer.tokens) == (64, [])

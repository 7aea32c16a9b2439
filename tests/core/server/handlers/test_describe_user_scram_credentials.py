"""DescribeUserScramCredentials: all of them, some of them, and Kafka's words for who is not there or stands twice."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.security.scram import ScramUpsertion
from moldau.core.protocol.messages.describe_user_scram_credentials import (
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    UserName,
)
from moldau.core.server.handlers.describe_user_scram_credentials import describe_user_scram_credentials
from tests.support.metadata.handler_context import answer, context, started
from tests.support.metadata.manual_log import Node


def node_with_users() -> Node:
    node = started()
    wanted = [ScramUpsertion("alice", 1, 4096, b"salt", b"x" * 32), ScramUpsertion("bob", 2, 8192, b"salt", b"x" * 64)]
    answer(node, node.controller.alter_scram_credentials([], wanted))
    return node


def described(names: list[str] | None) -> DescribeUserScramCredentialsResponse:
    users = None if names is None else [UserName(name) for name in names]
    got = describe_user_scram_credentials(context(node_with_users()), DescribeUserScramCredentialsRequest(users), 0)
    assert isinstance(got, DescribeUserScramCredentialsResponse)
    return got


def test_all_users_are_described_without_names() -> None:
    for names in (None, []):
        found = described(names).results
        shown = [(each.user, [(info.mechanism, info.iterations) for info in each.credential_infos]) for each in found]
        assert shown == [("alice", [(1, 4096)]), ("bob", [(2, 8192)])]


def test_unknown_and_repeated_users_get_their_error_codes() -> None:
    codes = {each.user: each.error_code for each in described(["bob", "carol", "alice", "alice"]).results}
    assert codes == {"bob": 0, "carol": ErrorCode.RESOURCE_NOT_FOUND, "alice": ErrorCode.DUPLICATE_RESOURCE}

"""What the handlers of delegation tokens share."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

from moldau.core.base.errors import ErrorCode
from moldau.core.server.handlers.common.delegation_tokens import requester, split_principal, token_request_error


def test_anonymous_and_token_logins_may_not_request_tokens() -> None:
    def code(principal: str, *, by_token: bool = False) -> int:
        return token_request_error(cast(Any, SimpleNamespace(principal=principal, by_token=by_token)))

    assert code("User:alice") == code("User:CN=alice") == 0
    assert code("User:alice", by_token=True) == code("User:ANONYMOUS") == ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED


def test_principals_are_split_at_the_first_colon() -> None:
    assert split_principal("User:CN=a:b") == ("User", "CN=a:b")
    assert [requester("User:a", version) for version in (2, 3)] == [("", ""), ("User", "a")]

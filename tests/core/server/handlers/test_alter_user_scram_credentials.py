"""AlterUserScramCredentials: one answer for each user, and the whole request refused where nothing can be written."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import Pending
from moldau.core.metadata.security import scram
from moldau.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from moldau.core.server.handlers.alter_user_scram_credentials import alter_user_scram_credentials
from tests.support.metadata.handler_context import answer, context, started
from tests.support.metadata.manual_log import Node


def asked(node: Node, request: AlterUserScramCredentialsRequest) -> dict[str, int]:
    pending = alter_user_scram_credentials(context(node), request, 0)
    assert isinstance(pending, Pending)
    got: AlterUserScramCredentialsResponse = answer(node, pending)
    return {each.user: each.error_code for each in got.results}


def upsertion(name: str) -> ScramCredentialUpsertion:
    return ScramCredentialUpsertion(name, 1, 4096, b"salt", b"x" * 32)


def test_credentials_are_set_and_removed() -> None:
    node = started()
    request = AlterUserScramCredentialsRequest([ScramCredentialDeletion("bob", 1)], [upsertion("alice")])
    assert asked(node, request) == {"bob": ErrorCode.RESOURCE_NOT_FOUND, "alice": 0}
    assert scram.users(node.controller.image) == {"alice": [(1, 4096)]}
    assert asked(node, AlterUserScramCredentialsRequest([ScramCredentialDeletion("alice", 1)], [])) == {"alice": 0}
    assert scram.users(node.controller.image) == {}


def test_an_empty_request_has_no_results() -> None:
    assert asked(started(), AlterUserScramCredentialsRequest()) == {}

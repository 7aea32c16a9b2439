"""DescribeUserScramCredentials v0 (KIP-554): returns each user's SCRAM mechanisms and iterations.

A null or empty user list means all users.
"""

from __future__ import annotations

from collections import Counter

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.security import scram
from moldau.core.protocol.messages.describe_user_scram_credentials import (
    CredentialInfo,
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
)
from moldau.core.server.dispatch.api_registry import handles
from moldau.core.server.dispatch.context import RequestContext


@handles(DescribeUserScramCredentialsRequest)
def describe_user_scram_credentials(
    ctx: RequestContext, request: DescribeUserScramCredentialsRequest, version: int
) -> DescribeUserScramCredentialsResponse:
    known = scram.users(ctx.image)
    asked = Counter([user.name for user in request.users or ()] or list(known))
    results = [_result(name, times, known.get(name)) for name, times in asked.items()]
    return DescribeUserScramCredentialsResponse(error_message="", results=results)


def _result(name: str, times: int, infos: list[tuple[int, int]] | None) -> DescribeUserScramCredentialsResult:
    """Describe one user's SCRAM credentials. `times` is how often the request names the user."""
    if times > 1:
        text = f"Cannot describe SCRAM credentials for the same user twice in a single request: {name}"
        return DescribeUserScramCredentialsResult(name, ErrorCode.DUPLICATE_RESOURCE, text)
    if infos is None:
        text = f"Attempt to describe a user credential that does not exist: {name}"
        return DescribeUserScramCredentialsResult(name, ErrorCode.RESOURCE_NOT_FOUND, text)
    return DescribeUserScramCredentialsResult(name, ErrorCode.NONE, "", [CredentialInfo(*info) for info in infos])

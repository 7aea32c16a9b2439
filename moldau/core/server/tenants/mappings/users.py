"""Adds and removes the tenant's prefix in the user names of the SCRAM APIs.

The user `alice` of the tenant `red` is stored as `red/alice`, and logs in with that name.
"""

from __future__ import annotations

from moldau.core.protocol.messages.alter_user_scram_credentials import AlterUserScramCredentialsRequest
from moldau.core.protocol.messages.describe_user_scram_credentials import DescribeUserScramCredentialsRequest
from moldau.core.server.tenants.declarations import declare
from moldau.core.server.tenants.fields import USER, unless_empty

NAME = unless_empty(USER)

declare(DescribeUserScramCredentialsRequest, request={"users.name": NAME}, response={"results.user": NAME})
declare(
    AlterUserScramCredentialsRequest,
    plain="salt salted_password",
    request={"deletions.name": NAME, "upsertions.name": NAME},
    response={"results.user": NAME},
)

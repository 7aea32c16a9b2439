"""Manages SCRAM users and delegation tokens.

Passwords are salted here and never sent. Rejections are raised as KafkaError.
"""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field

from moldau.client.config import Connection
from moldau.client.errors import NotFound, checked, raise_for_error
from moldau.client.net.authentication import mechanism_of
from moldau.client.net.broker_pool import BrokerPool, ask_cluster
from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.alter_user_scram_credentials import (
    AlterUserScramCredentialsRequest,
    AlterUserScramCredentialsResponse,
    ScramCredentialDeletion,
    ScramCredentialUpsertion,
)
from moldau.core.protocol.messages.create_delegation_token import (
    CreatableRenewers,
    CreateDelegationTokenRequest,
    CreateDelegationTokenResponse,
)
from moldau.core.protocol.messages.describe_delegation_token import (
    DescribeDelegationTokenOwner,
    DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse,
)
from moldau.core.protocol.messages.describe_user_scram_credentials import (
    DescribeUserScramCredentialsRequest,
    DescribeUserScramCredentialsResponse,
    UserName,
)
from moldau.core.protocol.messages.expire_delegation_token import (
    ExpireDelegationTokenRequest,
    ExpireDelegationTokenResponse,
)
from moldau.core.protocol.messages.renew_delegation_token import (
    RenewDelegationTokenRequest,
    RenewDelegationTokenResponse,
)
from moldau.security.sasl.scram import SALT_BYTES, ScramMechanism, salted_password

ITERATIONS = 8192
USER = "User"
MAX_LIFETIME = -1  # asks for the longest lifetime that the broker allows
AT_ONCE = -1


@dataclass(frozen=True, slots=True)
class ScramUser:
    """A user with SCRAM credentials. `mechanisms` has the iteration count of each of the user's mechanisms."""

    name: str
    mechanisms: dict[str, int]


@dataclass(frozen=True, slots=True)
class DelegationTokenInfo:
    """A delegation token. Timestamps are in milliseconds; `secret` is its HMAC."""

    id: str
    owner: str
    requester: str
    renewers: tuple[str, ...]
    issued_ms: int
    expires_ms: int
    longest_ms: int
    secret: bytes = field(repr=False)


def users(connection: Connection, names: Sequence[str] = ()) -> list[ScramUser]:
    """Return the named SCRAM users, or all of them. Raise NotFound if a named user has no credentials."""
    request = DescribeUserScramCredentialsRequest([UserName(name) for name in names] or None)
    response = checked(ask_cluster(connection, request, DescribeUserScramCredentialsResponse))
    accounts: list[ScramUser] = []
    for result in response.results:
        if result.error_code == ErrorCode.RESOURCE_NOT_FOUND:
            raise NotFound(f"user {result.user} has no SCRAM credentials")
        raise_for_error(result.error_code, result.error_message)
        infos = sorted((info.mechanism, info.iterations) for info in result.credential_infos)
        accounts.append(
            ScramUser(result.user, {ScramMechanism(number).sasl_name: iterations for number, iterations in infos})
        )
    return sorted(accounts, key=lambda user: user.name)


def set_password(connection: Connection, name: str, password: str, mechanisms: Sequence[ScramMechanism]) -> list[str]:
    """Create or update a user's SCRAM credentials, and return the controller's warnings."""
    upsertions = []
    for mechanism in _own_last(connection, mechanisms):
        salt = secrets.token_bytes(SALT_BYTES)
        salted = salted_password(mechanism, password, salt, ITERATIONS)
        upsertions.append(ScramCredentialUpsertion(name, mechanism, ITERATIONS, salt, salted))
    return _alter(connection, [AlterUserScramCredentialsRequest(upsertions=[change]) for change in upsertions])


def delete_user(connection: Connection, name: str, mechanisms: Sequence[ScramMechanism]) -> list[str]:
    """Delete a user's credentials for the given mechanisms, and return the controller's warnings."""
    deletions = [ScramCredentialDeletion(name, mechanism) for mechanism in _own_last(connection, mechanisms)]
    return _alter(connection, [AlterUserScramCredentialsRequest([deletion]) for deletion in deletions])


def _own_last(connection: Connection, mechanisms: Sequence[ScramMechanism]) -> list[ScramMechanism]:
    """Put the connection's own mechanism last, because the broker may close the connection when that one changes."""
    return sorted(mechanisms, key=lambda mechanism: mechanism.sasl_name == mechanism_of(connection.settings))


def _alter(connection: Connection, requests: Sequence[AlterUserScramCredentialsRequest]) -> list[str]:
    """Send changes of SCRAM credentials, and return the controller's warnings.

    Each mechanism needs its own request, because a user may appear only once in a request.
    """
    warnings = []
    with BrokerPool(connection) as brokers:
        for request in requests:
            for result in brokers.any.ask(request, AlterUserScramCredentialsResponse).results:
                raise_for_error(result.error_code, result.error_message)
                warnings += [result.error_message] if result.error_message else []
    return warnings


def create_token(
    connection: Connection, owner: str | None, renewers: Sequence[str], lifetime_ms: int = MAX_LIFETIME
) -> DelegationTokenInfo:
    """Create a delegation token for `owner`, or for the caller if `owner` is None."""
    request = CreateDelegationTokenRequest(
        owner_principal_type=USER if owner else None,
        owner_principal_name=owner,
        renewers=[CreatableRenewers(USER, name) for name in renewers],
        max_lifetime_ms=lifetime_ms,
    )
    response = ask_cluster(connection, request, CreateDelegationTokenResponse)
    _check_token_error(response.error_code)
    return DelegationTokenInfo(
        response.token_id,
        owner=response.principal_name,
        requester=response.token_requester_principal_name,
        renewers=tuple(renewers),
        issued_ms=response.issue_timestamp_ms,
        expires_ms=response.expiry_timestamp_ms,
        longest_ms=response.max_timestamp_ms,
        secret=bytes(response.hmac),
    )


def tokens(connection: Connection, owners: Sequence[str] = ()) -> list[DelegationTokenInfo]:
    """Return the delegation tokens of `owners`, or all tokens that the caller may describe."""
    asked = [DescribeDelegationTokenOwner(USER, name) for name in owners] or None
    response = ask_cluster(connection, DescribeDelegationTokenRequest(asked), DescribeDelegationTokenResponse)
    _check_token_error(response.error_code)
    return [
        DelegationTokenInfo(
            token.token_id,
            token.principal_name,
            token.token_requester_principal_name,
            tuple(renewer.principal_name for renewer in token.renewers),
            token.issue_timestamp,
            token.expiry_timestamp,
            token.max_timestamp,
            bytes(token.hmac),
        )
        for token in response.tokens
    ]


def renew_token(connection: Connection, token_id: str, period_ms: int = MAX_LIFETIME) -> int:
    """Renew a delegation token and return its new expiry time. Raise NotFound if the token is unknown."""
    request = RenewDelegationTokenRequest(_token_secret(connection, token_id), period_ms)
    response = ask_cluster(connection, request, RenewDelegationTokenResponse)
    _check_token_error(response.error_code)
    return response.expiry_timestamp_ms


def expire_token(connection: Connection, token_id: str) -> None:
    """Expire a delegation token immediately. Raise NotFound if the token is unknown."""
    request = ExpireDelegationTokenRequest(_token_secret(connection, token_id), AT_ONCE)
    _check_token_error(ask_cluster(connection, request, ExpireDelegationTokenResponse).error_code)


def _token_secret(connection: Connection, token_id: str) -> bytes:
    """Look up a delegation token's HMAC by its id.

    Requests need the HMAC, but users give the id, which is not secret.
    """
    match = next((token for token in tokens(connection) if token.id == token_id), None)
    if match is None:
        raise NotFound(f"delegation token {token_id} does not exist, or you may not see it")
    return match.secret


_EXPLANATIONS = {
    ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED: "delegation tokens are disabled: set delegation.token.secret.key",
    ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED: "token requests need a login that is not itself a delegation token",
}


def _check_token_error(code: int) -> None:
    """Raise KafkaError, with advice where possible, if a delegation token request failed."""
    raise_for_error(code, _EXPLANATIONS.get(ErrorCode(code)))

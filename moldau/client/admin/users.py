"""SCRAM users and delegation tokens. Passwords are salted here and never sent. Rejections are raised as KafkaError."""

from __future__ import annotations

import secrets
from collections.abc import Sequence
from dataclasses import dataclass, field

from moldau.client.config import Connection
from moldau.client.errors import NotFound, raise_for_error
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
MAX_LIFETIME = -1  # as long as the broker grants
AT_ONCE = -1


@dataclass(frozen=True, slots=True)
class ScramUser:
    """`mechanisms`: the iteration count of each mechanism that the user has credentials for."""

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
    """The named users, or all. Raises NotFound for a missing one."""
    request = DescribeUserScramCredentialsRequest([UserName(name) for name in names] or None)
    response = ask_cluster(connection, request, DescribeUserScramCredentialsResponse)
    raise_for_error(response.error_code, response.error_message)
    found: list[ScramUser] = []
    for each in response.results:
        if each.error_code == ErrorCode.RESOURCE_NOT_FOUND:
            raise NotFound(f"user {each.user} has no SCRAM credentials")
        raise_for_error(each.error_code, each.error_message)
        infos = sorted((info.mechanism, info.iterations) for info in each.credential_infos)
        found.append(
            ScramUser(each.user, {ScramMechanism(number).sasl_name: iterations for number, iterations in infos})
        )
    return sorted(found, key=lambda user: user.name)


def set_password(connection: Connection, name: str, password: str, mechanisms: Sequence[ScramMechanism]) -> list[str]:
    """Create or update a user's credentials. Returns the controller's warnings."""
    upsertions = []
    for mechanism in mechanisms:
        salt = secrets.token_bytes(SALT_BYTES)
        salted = salted_password(mechanism, password, salt, ITERATIONS)
        upsertions.append(ScramCredentialUpsertion(name, mechanism, ITERATIONS, salt, salted))
    return _alter(connection, [AlterUserScramCredentialsRequest(upsertions=[each]) for each in upsertions])


def delete_user(connection: Connection, name: str, mechanisms: Sequence[ScramMechanism]) -> list[str]:
    """Returns the controller's warnings."""
    deletions = [ScramCredentialDeletion(name, mechanism) for mechanism in mechanisms]
    return _alter(connection, [AlterUserScramCredentialsRequest([each]) for each in deletions])


def _alter(connection: Connection, requests: Sequence[AlterUserScramCredentialsRequest]) -> list[str]:
    """One request per mechanism: a user may appear only once in a request."""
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
    """Create a token for `owner`, or for the caller."""
    request = CreateDelegationTokenRequest(
        owner_principal_type=USER if owner else None,
        owner_principal_name=owner,
        renewers=[CreatableRenewers(USER, name) for name in renewers],
        max_lifetime_ms=lifetime_ms,
    )
    made = ask_cluster(connection, request, CreateDelegationTokenResponse)
    _checked(made.error_code)
    return DelegationTokenInfo(
        made.token_id,
        made.principal_name,
        made.token_requester_principal_name,
        tuple(renewers),
        made.issue_timestamp_ms,
        made.expiry_timestamp_ms,
        made.max_timestamp_ms,
        bytes(made.hmac),
    )


def tokens(connection: Connection, owners: Sequence[str] = ()) -> list[DelegationTokenInfo]:
    """The tokens of these owners, or all that the caller may describe."""
    asked = [DescribeDelegationTokenOwner(USER, name) for name in owners] or None
    response = ask_cluster(connection, DescribeDelegationTokenRequest(asked), DescribeDelegationTokenResponse)
    _checked(response.error_code)
    return [
        DelegationTokenInfo(
            each.token_id,
            each.principal_name,
            each.token_requester_principal_name,
            tuple(renewer.principal_name for renewer in each.renewers),
            each.issue_timestamp,
            each.expiry_timestamp,
            each.max_timestamp,
            bytes(each.hmac),
        )
        for each in response.tokens
    ]


def renew_token(connection: Connection, token_id: str, period_ms: int = MAX_LIFETIME) -> int:
    """Renew a token and return its new expiry time. Raises NotFound."""
    request = RenewDelegationTokenRequest(_token_secret(connection, token_id), period_ms)
    response = ask_cluster(connection, request, RenewDelegationTokenResponse)
    _checked(response.error_code)
    return response.expiry_timestamp_ms


def expire_token(connection: Connection, token_id: str) -> None:
    """Expire a token at once. Raises NotFound."""
    request = ExpireDelegationTokenRequest(_token_secret(connection, token_id), AT_ONCE)
    _checked(ask_cluster(connection, request, ExpireDelegationTokenResponse).error_code)


def _token_secret(connection: Connection, token_id: str) -> bytes:
    """Requests name a token by its HMAC; users name it by its id, which is not secret."""
    found = next((each for each in tokens(connection) if each.id == token_id), None)
    if found is None:
        raise NotFound(f"there is no delegation token {token_id} that you may see")
    return found.secret


_EXPLANATIONS = {
    ErrorCode.DELEGATION_TOKEN_AUTH_DISABLED: "delegation tokens are disabled: set delegation.token.secret.key",
    ErrorCode.DELEGATION_TOKEN_REQUEST_NOT_ALLOWED: "token requests need a login that is not itself a delegation token",
}


def _checked(code: int) -> None:
    raise_for_error(code, _EXPLANATIONS.get(ErrorCode(code)))

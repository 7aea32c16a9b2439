"""DescribeUserScramCredentials (API key 50): the SCRAM credentials of users (KIP-554). Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import array, int8, int16, int32, message, string, struct


@struct
class UserName:
    name: str = string()


@message("request", 50, "0", flexible="0+")
class DescribeUserScramCredentialsRequest:
    """The users to describe; null or empty means all."""

    users: list[UserName] | None = array(UserName, nullable="0+")


@struct
class CredentialInfo:
    mechanism: int = int8()
    iterations: int = int32()


@struct
class DescribeUserScramCredentialsResult:
    user: str = string()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+")
    credential_infos: list[CredentialInfo] = array(CredentialInfo)


@message("response", 50, "0", flexible="0+")
class DescribeUserScramCredentialsResponse:
    """The mechanism and iteration count of each user's credentials. Salts and keys are never returned."""

    throttle_time_ms: int = int32()
    error_code: int = int16()
    error_message: str | None = string(nullable="0+")
    results: list[DescribeUserScramCredentialsResult] = array(DescribeUserScramCredentialsResult)

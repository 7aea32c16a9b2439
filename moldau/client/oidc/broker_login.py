"""Tries a provider's access token at the broker, and explains a rejection, for which the broker gives no reason."""

from __future__ import annotations

from moldau.client.config import Connection
from moldau.client.errors import LoginFailed, SignOnFailed
from moldau.client.net.user_logins import TOKEN, LoginTarget
from moldau.core.base.errors import ConfigError, KafkaError
from moldau.security.errors import InvalidToken
from moldau.security.jwt.claims import parse


def require_token_logins(target: LoginTarget) -> None:
    """Raise ConfigError if the cluster accepts no access tokens, and Unreachable if it is down."""
    if TOKEN not in target.mechanisms():
        raise ConfigError(f"single sign-on needs {TOKEN} in sasl.enabled.mechanisms of {target.connection.bootstrap}")


def accepted_connection(target: LoginTarget, token: str) -> Connection:
    """Return a connection that logs in with the token. Raise SignOnFailed if the broker rejects it."""
    connection = target.with_token(token)
    try:
        connection.check()
    except (LoginFailed, KafkaError) as error:
        raise SignOnFailed(f"the broker rejected the provider's access token ({error}). {_advice(token)}") from None
    return connection


def _advice(token: str) -> str:
    try:
        claims = parse(token).claims
    except InvalidToken as error:
        return (
            f"The broker needs a signed JSON Web Token, and cannot verify this token: {error}. Many providers issue "
            "one only if you request the scope or audience of your own API. Google's access tokens cannot work."
        )
    return (
        f"Its issuer is {claims.get('iss', '')!r} and its audience is {claims.get('aud', '')!r}. Compare them with "
        "sasl.oauthbearer.expected.issuer and sasl.oauthbearer.expected.audience. The broker's log has the reason."
    )

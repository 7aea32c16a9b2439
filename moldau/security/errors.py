"""Authentication errors. Their messages never contain a secret."""

from __future__ import annotations

from moldau.core.base.errors import MoldauError


class AuthenticationFailed(MoldauError):
    """The credentials are invalid. The message is sent to the peer, so it must not reveal anything sensitive."""


class IllegalSaslState(MoldauError):
    """A SASL message arrived in the wrong state."""


class InvalidToken(MoldauError):
    """An OAUTHBEARER token is invalid. The message is for the broker's log and never contains the token."""


class UnknownSigningKey(InvalidToken):
    """A token names a key that is not in the key set. The key may appear when the set is refreshed."""


class LoginFailed(MoldauError):
    """TLS or SASL failed on the client's side. The message contains no secret."""

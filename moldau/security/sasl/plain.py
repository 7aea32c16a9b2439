"""Implements the server side of SASL PLAIN (RFC 4616), with the same error messages as Kafka."""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Mapping

from moldau.security.errors import AuthenticationFailed
from moldau.security.sasl.authenticator import SaslServer

PARTS = 3
# Digests of equal length are compared, so that timing does not reveal the password's length.
_KEY = secrets.token_bytes(32)
_DUMMY_PASSWORD = secrets.token_urlsafe(32)  # used for an unknown user, so that the check takes as long


class PlainSaslServer(SaslServer):
    """The server side of one PLAIN login. `users` maps user names to passwords."""

    def __init__(self, users: Mapping[str, str]) -> None:
        self._users = users

    def step(self, token: bytes) -> bytes:
        """Check the name and password. Return an empty response, or raise AuthenticationFailed."""
        parts = _text(token).split("\0")
        if len(parts) != PARTS:
            raise AuthenticationFailed(f"Invalid SASL/PLAIN response: expected 3 tokens, got {len(parts)}")
        wanted, name, password = parts
        if not name:
            raise AuthenticationFailed("Authentication failed: username not specified")
        if not password:
            raise AuthenticationFailed("Authentication failed: password not specified")
        known = self._users.get(name)
        self.claimed = None if known is None else name
        if not hmac.compare_digest(_digest(known or _DUMMY_PASSWORD), _digest(password)) or known is None:
            raise AuthenticationFailed("Authentication failed: Invalid username or password")
        if wanted and wanted != name:
            raise AuthenticationFailed(
                "Authentication failed: Client requested an authorization id that is different from username"
            )
        self.user = name
        return b""


def _text(token: bytes) -> str:
    try:
        return token.decode()
    except UnicodeDecodeError:
        raise AuthenticationFailed("Invalid SASL/PLAIN response: not UTF-8") from None


def _digest(password: str) -> bytes:
    """Hash a password to a fixed length, so that a comparison's timing does not reveal its length."""
    return hmac.digest(_KEY, password.encode(), "sha256")

"""The server-side SASL state machine of one connection, including re-authentication (KIP-368).

    HANDSHAKE -> TOKENS -> DONE -> (handshake again) TOKENS -> ...          any failure -> FAILED, for good
                  | ^
                CHECKING, while credentials are verified asynchronously

This module does no I/O: the caller sends the responses and closes the connection.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from enum import Enum

from moldau.core.base.pending import Pending
from moldau.security.errors import AuthenticationFailed, IllegalSaslState

TOKENS_MAX = 8  # the most messages in one exchange; no mechanism needs more than three


# The response to a SASL message, or the failure.
SaslResult = bytes | AuthenticationFailed


class SaslServer(ABC):
    """The server side of one authentication exchange. Each mechanism has a subclass."""

    user: str | None = None  # set once authenticated
    claimed: str | None = None  # the user name that the client gave, if such a user exists
    expires_ms: int | None = None  # when the credential expires (wall clock); None: never
    by_token = False  # whether a delegation token was used; such a client may not create tokens
    # The tenant that the credential names, or "" if it names none. None means that the tenant comes from the user name.
    tenant: str | None = None
    expected_tenant = ""  # the only tenant in which the client wants to log in; empty if it accepts any
    groups: frozenset[str] = frozenset()

    @abstractmethod
    def step(self, token: bytes) -> bytes | Pending[SaslResult]:
        """Return the response to the client's next message, or raise AuthenticationFailed."""


class SaslState(Enum):
    HANDSHAKE = "handshake"
    TOKENS = "tokens"
    CHECKING = "checking"
    DONE = "done"
    FAILED = "failed"


class SaslServerAuthenticator:
    """Tracks the SASL authentication of one connection.

    `mechanisms` maps the name of each enabled mechanism to a factory of its `SaslServer`.
    """

    def __init__(self, mechanisms: Mapping[str, Callable[[], SaslServer]], token_bytes_max: int) -> None:
        self._mechanisms = mechanisms
        self._token_bytes_max = token_bytes_max
        self._exchange: SaslServer | None = None
        self._tokens = 0
        self.state = SaslState.HANDSHAKE
        self.mechanism = ""
        self.user: str | None = None  # the last authenticated user
        self.expires_ms: int | None = None  # when its credential expires (wall clock)
        self.by_token = False
        self.tenant: str | None = None
        self.expected_tenant = ""
        self.groups: frozenset[str] = frozenset()

    @property
    def names(self) -> list[str]:
        return list(self._mechanisms)

    @property
    def claimed(self) -> str | None:
        """The user name given by the client during login. It is None for an unknown user, and after authentication."""
        return None if self._exchange is None else self._exchange.claimed

    def close(self) -> None:
        """Drop the mechanisms, to break their reference cycle with the connection."""
        self._mechanisms = {}
        self._exchange = None

    def handshake(self, mechanism: str) -> bool:
        """Start an exchange with the client's mechanism, and return whether the mechanism is accepted.

        The authentication fails permanently if the mechanism is not enabled, or changes in a re-authentication. Raise
        IllegalSaslState during an exchange or after a failure.
        """
        if self.state not in (SaslState.HANDSHAKE, SaslState.DONE):
            raise IllegalSaslState("SaslHandshake was received during an authentication")
        is_changed = self.user is not None and mechanism != self.mechanism
        begin = self._mechanisms.get(mechanism)
        if begin is None or is_changed:
            self.state = SaslState.FAILED
            return False
        self.mechanism = mechanism
        self._exchange = begin()
        self._tokens = 0
        self.state = SaslState.TOKENS
        return True

    def step(self, token: bytes) -> bytes | Pending[SaslResult]:
        """Process the client's next token and return the response. After the last token, `user` is set.

        Raise AuthenticationFailed for invalid credentials, and IllegalSaslState without a handshake.
        """
        exchange = self._exchange
        if self.state is not SaslState.TOKENS or exchange is None:
            raise IllegalSaslState("a SASL token was received without a handshake")
        self._tokens += 1
        try:
            if len(token) > self._token_bytes_max or self._tokens > TOKENS_MAX:
                raise AuthenticationFailed("Authentication failed: too large or too many SASL messages")
            response = exchange.step(token)
            if not isinstance(response, Pending):
                self._finish(exchange)
                return response
        except AuthenticationFailed:
            self.state = SaslState.FAILED
            raise
        self.state = SaslState.CHECKING
        return response.map(lambda value: self._checked(exchange, value))

    def _checked(self, exchange: SaslServer, answer: SaslResult) -> SaslResult:
        """Apply the result of an asynchronous credential check, and return the response or the failure."""
        self.state = SaslState.TOKENS
        try:
            if isinstance(answer, AuthenticationFailed):
                raise answer
            self._finish(exchange)
        except AuthenticationFailed as error:
            self.state = SaslState.FAILED
            return error
        return answer

    def _finish(self, exchange: SaslServer) -> None:
        """Adopt the exchange's identity if it has succeeded. A re-authentication must not change the user."""
        if exchange.user is None:
            return
        if self.user is not None and exchange.user != self.user:
            raise AuthenticationFailed("Cannot change principals during re-authentication")
        self.user = exchange.user
        self.expires_ms = exchange.expires_ms
        self.by_token = exchange.by_token
        self.tenant = exchange.tenant
        self.expected_tenant = exchange.expected_tenant
        self.groups = exchange.groups
        self._exchange = None
        self.state = SaslState.DONE

r"""SASL OAUTHBEARER (RFC 7628), server side.

    client: n,,\x01auth=Bearer TOKEN\x01traceId=123\x01\x01      server: empty on success, else
                                                                 server: {"status":"invalid_token"}
    client: \x01 (acknowledgement)                               server: authentication failed

The token validator is an argument. An error message never contains a token.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import NamedTuple

from moldau.core.base.pending import Pending
from moldau.security.errors import AuthenticationFailed, InvalidToken
from moldau.security.sasl import expected_tenant
from moldau.security.sasl.authenticator import SaslResult, SaslServer
from moldau.security.sasl.scram import saslname_decoded
from moldau.security.tenants.tenant import USER_SEPARATOR

MECHANISM = "OAUTHBEARER"
_ACKNOWLEDGED = b"\x01"
_REFUSAL = '{"status":"invalid_token"}'

_FIRST = re.compile(
    r"n,(?:a=(?P<authzid>(?:[^=,\x00]|=2C|=3D)*))?,\x01(?P<pairs>(?:[A-Za-z]+=[\x20-\x7e\t\r\n]*\x01)*)\x01"
)
_AUTH = re.compile(r"(?P<scheme>\w+) +(?P<token>[-_~+/.A-Za-z0-9]+=*)", re.ASCII)


class ValidatedToken(NamedTuple):
    """The subject of a valid token, and its expiry time (wall clock).

    `tenant` is None if no tenant claim is configured, and empty if the token has none. `prefix` is put before the
    subject to form the user name.
    """

    subject: str
    expires_ms: int
    tenant: str | None = None
    groups: frozenset[str] = frozenset()
    prefix: str = ""

    def in_tenant(self, name: str) -> str:
        """Prefix a user or group name with the token's tenant, if it has one."""
        return f"{self.tenant}{USER_SEPARATOR}{name}" if self.tenant else name


class ExpectedClaims(NamedTuple):
    """The requirements on a token's claims."""

    issuer: str = ""  # if empty, any issuer is accepted
    audiences: tuple[str, ...] = ()  # the token must name one of these; if empty, it must name no audience
    subject_claim: str = "sub"
    clock_skew_ms: int = 30_000
    subject_prefix: str = ""
    tenant_claim: str = ""  # a claim's name or dotted path; if empty, no tenant is read
    tenant_required: bool = False
    groups_claim: str = ""  # a claim's name or dotted path; if empty, no groups are read
    groups_max: int = 200


class FirstMessage(NamedTuple):
    """A client's first message. `authzid` and `expected_tenant` are empty if it does not name them."""

    authzid: str
    token: str
    expected_tenant: str


TokenValidator = Callable[[str], Pending[ValidatedToken | InvalidToken]]


class OAuthBearerSaslServer(SaslServer):
    """The server side of one OAUTHBEARER login. The client is not told why its token is rejected."""

    def __init__(self, check: TokenValidator) -> None:
        self._check = check
        self._refused = False

    def step(self, token: bytes) -> bytes | Pending[SaslResult]:
        if self._refused:
            raise AuthenticationFailed(_REFUSAL if token == _ACKNOWLEDGED else "Invalid OAUTHBEARER message")
        first = parse_first(token)
        return self._check(first.token).map(lambda bearer: self._checked(first, bearer))

    def _checked(self, first: FirstMessage, bearer: ValidatedToken | InvalidToken) -> SaslResult:
        """Return the SASL response for a checked token, and adopt the token's identity if it is valid."""
        if isinstance(bearer, InvalidToken):
            self._refused = True
            return _REFUSAL.encode()
        if first.authzid and first.authzid != bearer.subject:
            return AuthenticationFailed(
                "Authentication failed: Client requested an authorization id that is different from the token's "
                "principal name"
            )
        self.user = bearer.in_tenant(bearer.prefix + bearer.subject)
        self.expected_tenant = first.expected_tenant
        self.expires_ms = bearer.expires_ms
        self.tenant, self.groups = bearer.tenant, frozenset(map(bearer.in_tenant, bearer.groups))
        return b""


def parse_first(message: bytes) -> FirstMessage:
    """Parse a client's first message, or raise AuthenticationFailed."""
    try:
        match = _FIRST.fullmatch(message.decode())
    except UnicodeDecodeError:
        match = None
    if match is None:
        raise AuthenticationFailed("Invalid OAUTHBEARER client first message")
    pairs = [pair.split("=", 1) for pair in match["pairs"].split("\x01") if pair]
    values = dict(pairs)
    auth = _AUTH.fullmatch(values.pop("auth", ""))
    if auth is None or auth["scheme"].lower() != "bearer" or len(values) + 1 != len(pairs):
        raise AuthenticationFailed("Invalid OAUTHBEARER client first message: 'auth' must be 'Bearer' and one token")
    return FirstMessage(
        saslname_decoded(match["authzid"] or ""), auth["token"], values.get(expected_tenant.EXTENSION, "")
    )

"""Defines the settings of an OpenID Connect client and the tokens that it gets. This module needs no extra."""

from __future__ import annotations

import secrets
from dataclasses import dataclass, field
from importlib.util import find_spec

from moldau.core.base.errors import ConfigError
from moldau.core.base.extras import install_command
from moldau.security.tls.trust import WITH_SYSTEM_CAS

_PACKAGES = ("authlib", "joserfc", "requests")


@dataclass(frozen=True, slots=True)
class OidcSettings:
    """A client that is registered at an identity provider.

    `scopes` are requested in addition to `openid` and `profile`. `parameters` are added to the authorization request.
    Only the CAs in `ca_file` are trusted. Without it, the system's are, and those in `https_cas`, which has the Kafka
    client's settings `https.ca.*`.
    """

    issuer: str
    client_id: str
    client_secret: str = field(default="", repr=False)
    scopes: tuple[str, ...] = ()
    parameters: dict[str, str] = field(default_factory=dict)
    ca_file: str = ""
    https_cas: dict[str, str] = field(default_factory=dict)

    @property
    def cas(self) -> dict[str, str]:
        """The CAs that verify the provider's certificate, for `https_context`."""
        return {"the provider's CA": self.ca_file} if self.ca_file else WITH_SYSTEM_CAS | self.https_cas


@dataclass(frozen=True, slots=True)
class Tokens:
    """The tokens of one user. `name` is only for display. The times are in seconds since the epoch."""

    subject: str
    name: str
    access_token: str = field(repr=False)
    refresh_token: str = field(repr=False)
    id_token: str = field(repr=False)
    issued_s: float
    expires_s: float

    def needs_refresh(self, now_s: float) -> bool:
        """Return whether half of the access token's lifetime has passed.

        The broker closes a connection when its token expires, so work that starts now needs the other half.
        """
        return now_s >= (self.issued_s + self.expires_s) / 2


@dataclass(frozen=True, slots=True, repr=False)
class CodeRequest:
    """The one-time secrets that bind the provider's response to one login attempt of one browser."""

    redirect_uri: str
    state: str = field(default_factory=secrets.token_urlsafe)
    nonce: str = field(default_factory=secrets.token_urlsafe)
    verifier: str = field(default_factory=secrets.token_urlsafe)


def require_extra() -> None:
    """Raise ConfigError if the packages that `moldau.client.oidc.provider` imports are missing."""
    if not all(map(find_spec, _PACKAGES)):
        raise ConfigError(f"single sign-on needs the `sso` extra: {install_command('sso')}")

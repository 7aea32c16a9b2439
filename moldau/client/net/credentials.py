"""Decides whether a user's cluster login may be sent to an HTTP service: only over TLS or to localhost.

Use this module only for addresses that the user or an administrator configured. Never send credentials to an address
that was discovered in the cluster, such as in a client id, unless it is in a range that they configured. Any client
could have supplied it.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypedDict
from urllib.parse import urlsplit

from moldau.client.config import Connection
from moldau.client.net.token_tenant import TokenSettings, token_tenant
from moldau.client.oidc.saved_login import current_token, uses_saved_login

_LOCAL = frozenset({"localhost", "127.0.0.1", "::1"})


class HttpLogin(TypedDict, total=False):
    """Credentials, as keyword arguments for the REST clients."""

    user: str
    password: str
    token: str


def credentials(url: str, settings: Mapping[str, str]) -> HttpLogin:
    """Return the user and password, or the token, from the cluster `settings`, for a request to `url`.

    The result is empty if sending the credentials is unsafe, or if the URL has its own credentials.
    """
    if not _has_login(settings) or is_withheld(url, settings) or _parts(url)[1]:
        return {}
    if "OAUTHBEARER" in (settings.get("sasl.mechanism"), settings.get("sasl.mechanisms")):
        return {"token": checked_token(settings)}
    return {"user": settings.get("sasl.username", ""), "password": settings.get("sasl.password", "")}


def checked_token(settings: Mapping[str, str]) -> str:
    """Return the current access token, for a client that cannot tell the broker which tenant it expects.

    If that tenant is known, a new token is first tried at the broker. Raise TenantChanged if it is for another
    tenant, and the errors of `Connection.check`.
    """
    token = current_token(settings).text
    tenant = token_tenant(settings)
    if isinstance(settings, TokenSettings) and tenant.name and token != tenant.checked_token:
        fixed = TokenSettings({**settings, "sasl.password": token}, tenant)
        Connection(settings["bootstrap.servers"], fixed, known=tenant.known).check()
        tenant.checked_token = token
    return token


def takes_login(url: str) -> bool:
    """Return whether a user's login may be sent to `url`: it is HTTPS or local, and has no credentials."""
    return _parts(url) == (True, False)


def is_withheld(url: str, settings: Mapping[str, str]) -> bool:
    """Return whether the user's login is left out of requests to `url` because the connection is insecure."""
    is_safe, has_own = _parts(url)
    return _has_login(settings) and not is_safe and not has_own


def _has_login(settings: Mapping[str, str]) -> bool:
    return bool(settings.get("sasl.password")) or uses_saved_login(settings)


def _parts(url: str) -> tuple[bool, bool]:
    """Return whether the URL is HTTPS or local, and whether it contains credentials."""
    try:
        parts = urlsplit(url if "//" in url else f"http://{url}")
    except ValueError:  # treat an invalid URL as unsafe; the HTTP client reports the error
        return False, False
    return parts.scheme == "https" or parts.hostname in _LOCAL, bool(parts.username)

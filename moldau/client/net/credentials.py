"""When a user's cluster login may be passed on to an HTTP service: only over TLS or to a loopback address.

This is for addresses that the user or an administrator configured. An address that was discovered in the cluster, such
as in a client id, can be anybody's and must get no credentials.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import TypedDict
from urllib.parse import urlsplit

_LOCAL = frozenset({"localhost", "127.0.0.1", "::1"})


class HttpLogin(TypedDict, total=False):
    """Keyword arguments of the REST clients."""

    user: str
    password: str
    token: str


def credentials(url: str, settings: Mapping[str, str]) -> HttpLogin:
    """`user` and `password`, or `token`, from client `settings`, if it is safe to send them to `url`.

    Credentials in the URL take precedence.
    """
    if not settings.get("sasl.password") or is_withheld(url, settings) or _parts(url)[1]:
        return {}
    if "OAUTHBEARER" in (settings.get("sasl.mechanism"), settings.get("sasl.mechanisms")):
        return {"token": settings["sasl.password"]}
    return {"user": settings.get("sasl.username", ""), "password": settings["sasl.password"]}


def takes_login(url: str) -> bool:
    """Whether `url` is safe and has no credentials of its own."""
    return _parts(url) == (True, False)


def is_withheld(url: str, settings: Mapping[str, str]) -> bool:
    """Whether a request to `url` has no credentials only because others could read them."""
    is_safe, has_own = _parts(url)
    return bool(settings.get("sasl.password")) and not is_safe and not has_own


def _parts(url: str) -> tuple[bool, bool]:
    """Whether the address is safe, and whether it contains credentials."""
    try:
        parts = urlsplit(url if "//" in url else f"http://{url}")
    except ValueError:  # the client reports the invalid address
        return False, False
    return parts.scheme == "https" or parts.hostname in _LOCAL, bool(parts.username)

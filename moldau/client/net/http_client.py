"""Prepares the base URL, the Authorization header and the trusted CAs for an `HttpClient`."""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

from moldau.client.net.tls_files import CA_SETTINGS, tls_files, with_current_pem
from moldau.core.base.errors import ConfigError
from moldau.core.net.http_client import basic_authorization
from moldau.security.tls.reloading import ReloadingContext
from moldau.security.tls.trust import WITH_SYSTEM_CAS, https_context


class BaseUrl(NamedTuple):
    """The address of a REST API. `url` has no credentials; they are in `authorization`, a header value or empty."""

    url: str
    host: str
    port: int
    is_https: bool
    path: str
    authorization: str


def parse_base_url(url: str, what: str) -> BaseUrl:
    """Parse `[http[s]://][USER:PASSWORD@]HOST[:PORT][/PATH]`, or raise ConfigError.

    `what` names the URL in the error message.
    """
    try:
        parts = urlsplit(url if "//" in url else f"http://{url}")
        host = parts.hostname or ""
        is_https = parts.scheme == "https"
        port = parts.port or (443 if is_https else 80)
    except ValueError as error:
        raise ConfigError(f"{what} is not a URL: {error}") from None
    if parts.scheme not in ("http", "https") or not host or parts.query or parts.fragment:
        raise ConfigError(f"{what} is not http://HOST:PORT or https://HOST:PORT")
    name = f"[{host}]" if ":" in host else host
    path = parts.path.rstrip("/")
    login = basic_authorization(unquote(parts.username), unquote(parts.password or "")) if parts.username else ""
    return BaseUrl(
        url=f"{parts.scheme}://{name}:{port}{path}",
        host=host,
        port=port,
        is_https=is_https,
        path=path,
        authorization=login,
    )


def authorization_header(base: BaseUrl, user: str = "", password: str = "", token: str = "") -> dict[str, str]:
    """Return the Authorization header, using the first available of `token`, `user` and the URL's credentials.

    Raise ConfigError if the token has control characters.
    """
    if not token.isprintable():
        raise ConfigError(f"the token for {base.url} has control characters")
    if token:
        return {"Authorization": f"Bearer {token}"}
    value = basic_authorization(user, password) if user else base.authorization
    return {"Authorization": value} if value else {}


def service_cas(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the client settings that name CAs. The clients of a cluster's HTTP services trust all of them."""
    return {name: settings[name] for name in CA_SETTINGS if settings.get(name)}


def trusting(cas: Mapping[str, str]) -> ssl.SSLContext:
    """Return a TLS context that trusts the result of `service_cas` and the system's CAs. It reloads changed files.

    Do not modify the context. Raise ConfigError if the CAs cannot be loaded.
    """
    return ReloadingContext(tls_files(cas), lambda: https_context(current_cas(cas)))


def current_cas(cas: Mapping[str, str]) -> dict[str, str]:
    """Return `cas` with their current PEM texts, and with the system's CAs, because a service may have a public one."""
    return WITH_SYSTEM_CAS | with_current_pem(cas)

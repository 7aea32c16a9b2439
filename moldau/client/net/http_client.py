"""Prepares the base URL, the Authorization header and the trusted CAs for an `HttpClient`."""

from __future__ import annotations

import os
import ssl
from collections.abc import Mapping
from typing import NamedTuple, TypedDict
from urllib.parse import unquote, urlsplit

from moldau.client.net.tls_files import tls_files, with_current_pem
from moldau.core.base.errors import ConfigError
from moldau.core.net.http_client import basic_authorization
from moldau.security.tls.client_settings import SYSTEM_CAS
from moldau.security.tls.reloading import ReloadingContext
from moldau.security.tls.trust import client_context


class TrustedCas(TypedDict):
    """The CAs to trust, as keyword arguments for `trusting` and the REST clients.

    `ca_file` is a PEM file or a directory, and `ca_pem` is PEM text.
    """

    ca_file: str | None
    ca_pem: str | None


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


def trusting(ca_file: str | None, ca_pem: str | None = None) -> ssl.SSLContext:
    """Return a TLS context that trusts these CAs and the system's, and reloads the files when they change.

    Do not modify the context. Raise ConfigError if the CAs cannot be loaded.
    """
    return ReloadingContext(trust_files(ca_file, ca_pem), lambda: load_trust(ca_file, ca_pem))


def load_trust(ca_file: str | None, ca_pem: str | None = None) -> ssl.SSLContext:
    """Return a TLS context that trusts these CAs and the system's, or raise ConfigError.

    The system's CAs are included because an HTTP service does not always use the cluster's CA.
    """
    context = client_context()
    add_trust(context, ca_file, ca_pem)
    return context


def add_trust(context: ssl.SSLContext, ca_file: str | None, ca_pem: str | None) -> None:
    """Add the CAs of a PEM file or directory, and of a PEM text, to a TLS context, or raise ConfigError."""
    if ca_file and ca_file != SYSTEM_CAS:
        try:
            context.load_verify_locations(*((None, ca_file) if os.path.isdir(ca_file) else (ca_file, None)))
        except OSError as error:
            reason = "not a PEM file" if isinstance(error, ssl.SSLError) else error.strerror
            raise ConfigError(f"ssl.ca.location: {ca_file}: {reason}") from None
    if ca_pem:
        text = with_current_pem({"ssl.ca.pem": ca_pem})["ssl.ca.pem"]
        try:  # drop non-ASCII characters: PEM comments may have them, but Python rejects them
            context.load_verify_locations(cadata=text.encode("ascii", "ignore").decode())
        except (OSError, ValueError):
            raise ConfigError("ssl.truststore.certificates (ssl.ca.pem) has no certificate in PEM form") from None


def trust_files(ca_file: str | None, ca_pem: str | None = None) -> list[str]:
    """Return the files of these CA certificates, so that the caller can watch the files for changes."""
    return tls_files({"ssl.ca.location": ca_file or "", "ssl.ca.pem": ca_pem or ""})


def cluster_cas(settings: Mapping[str, str]) -> TrustedCas:
    """Return the CAs in a cluster's client settings, for clients of the cluster's HTTP services to trust."""
    return {"ca_file": settings.get("ssl.ca.location"), "ca_pem": settings.get("ssl.ca.pem")}

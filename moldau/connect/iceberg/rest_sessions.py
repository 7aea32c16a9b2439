"""Gives the HTTP sessions of a REST catalog their TLS context and their login.

pyiceberg takes no TLS context. It passes a new session only to the auth manager that is registered as `legacyoauth2`,
and only if the catalog has no property `auth`. This module registers a subclass under that name, which therefore also
handles the settings `auth.*`. Outside of `rest_sessions`, the subclass behaves like pyiceberg's own class.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from pkgutil import resolve_name
from typing import Any, NamedTuple

from pyiceberg.catalog.rest.auth import AuthManager, AuthManagerFactory, LegacyOAuth2AuthManager
from requests import PreparedRequest, Response, Session
from requests.adapters import HTTPAdapter

from moldau.core.base.errors import ConfigError
from moldau.security.tls.trust import https_context


class _SessionSettings(NamedTuple):
    tls: Mapping[str, Any]
    login: AuthManager | None


_SETTINGS: ContextVar[_SessionSettings | None] = ContextVar("iceberg_session_settings", default=None)


@contextmanager
def rest_sessions(tls: Mapping[str, Any], auth: Mapping[str, Any]) -> Iterator[None]:
    """Apply the nested properties `ssl` and `auth` to a catalog that is loaded in this block. May raise ConfigError."""
    AuthManagerFactory.register("legacyoauth2", _SessionManager)
    token = _SETTINGS.set(_SessionSettings(tls, _login(auth) if auth else None))
    try:
        yield
    finally:
        _SETTINGS.reset(token)


def _login(auth: Mapping[str, Any]) -> AuthManager:
    """Create the auth manager that the property `auth` describes."""
    kind = auth["type"]
    try:
        # pyiceberg would call any function of that name with the options.
        if "impl" in auth and not issubclass(resolve_name(auth["impl"]), AuthManager):
            raise TypeError(f"{auth['impl']} is not a subclass of pyiceberg's AuthManager")
        return AuthManagerFactory.create(auth.get("impl", kind), auth.get(kind, {}))
    except (AttributeError, TypeError, ValueError, OSError) as error:
        raise ConfigError(f"the login cannot be set up ({error}); check iceberg.catalog.auth.*") from error


class _SessionManager(LegacyOAuth2AuthManager):
    """Sets up a session before its first request, and supplies the Authorization header."""

    def __init__(self, session: Session, **options: Any) -> None:
        settings = _SETTINGS.get()
        self._login = settings.login if settings else None
        if settings:
            session.mount("https://", _TrustingAdapter(settings.tls))
        super().__init__(session, **({} if self._login else options))

    def auth_header(self) -> Any:
        return self._login.auth_header() if self._login else super().auth_header()


class _TrustingAdapter(HTTPAdapter):
    """Verifies certificates by the rules of `https_context`. Without `cabundle`, requests adds its usual CAs."""

    def __init__(self, tls: Mapping[str, Any]) -> None:
        super().__init__()
        self._cabundle = tls.get("cabundle", "")
        self._context = https_context({"iceberg.catalog.ssl.cabundle": self._cabundle})
        if client := tls.get("client"):
            try:  # Without a password, OpenSSL would ask for that of an encrypted key on the terminal.
                self._context.load_cert_chain(client["cert"], client.get("key"), password="")
            except OSError as error:
                raise ConfigError(
                    f"iceberg.catalog.ssl.client.cert and .key must name PEM files with a certificate and its "
                    f"unencrypted key ({error})"
                ) from None

    def build_connection_pool_key_attributes(self, request: PreparedRequest, verify: Any, cert: Any = None) -> Any:
        host, pool = super().build_connection_pool_key_attributes(request, verify, cert)
        return host, {**pool, "ssl_context": self._context}

    def send(self, request: PreparedRequest, *arguments: Any, **options: Any) -> Response:
        if self._cabundle:  # requests would prefer the variable REQUESTS_CA_BUNDLE.
            options["verify"] = self._cabundle
        return super().send(request, *arguments, **options)

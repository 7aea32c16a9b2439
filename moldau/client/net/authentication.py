"""A TLS context and a SASL dialogue for our own connections, built from librdkafka's settings."""

from __future__ import annotations

import os
import secrets
import ssl
from collections.abc import Mapping
from functools import lru_cache

from moldau.client.errors import LoginFailed
from moldau.client.net.tls_files import tls_files, with_current_pem
from moldau.client.net.token_tenant import token_tenant
from moldau.client.oidc.saved_login import current_token
from moldau.core.net.access_token import supports_token_settings
from moldau.security.errors import AuthenticationFailed
from moldau.security.sasl import sasl_client
from moldau.security.sasl.sasl_client import MECHANISMS, OAUTHBEARER, SaslClientMessages
from moldau.security.tls.client_settings import load_context
from moldau.security.tls.reloading import ReloadingContext

NONCE_BYTES = 24
_CONTEXTS_MAX = 64
# The connection and login settings that Moldau's own Kafka client and librdkafka interpret in the same way.
CONNECTION_SETTINGS = frozenset(
    {
        "bootstrap.servers",
        "client.id",
        "log_level",
        "security.protocol",
        "sasl.mechanism",
        "sasl.mechanisms",
        "sasl.password",
        "sasl.username",
        "enable.ssl.certificate.verification",
        "ssl.ca.location",
        "ssl.ca.pem",
        "ssl.certificate.location",
        "ssl.certificate.pem",
        "ssl.endpoint.identification.algorithm",
        "ssl.key.location",
        "ssl.key.password",
        "ssl.key.pem",
    }
)


def tls_context(settings: Mapping[str, str]) -> ssl.SSLContext:
    """Return a TLS context that reloads changed certificate files. It is shared, so do not modify it.

    Raise LoginFailed for key stores that only librdkafka can read, and OSError for unreadable files.
    """
    tls = frozenset((name, value) for name, value in settings.items() if name.startswith(("ssl.", "enable.ssl.")))
    paths = tls_files(settings)
    # If certificates come from files, use a shared TLS context. That context keeps its old certificates while a file is
    # half written. Otherwise create a new context, so that changes to the system's CAs take effect.
    return _shared_context(tls, tuple(paths)) if paths else load_context(settings)


@lru_cache(_CONTEXTS_MAX)
def _shared_context(settings: frozenset[tuple[str, str]], paths: tuple[str, ...]) -> ssl.SSLContext:
    return ReloadingContext(paths, lambda: load_context(with_current_pem(dict(settings))))


def for_librdkafka(settings: Mapping[str, str]) -> dict[str, str]:
    """Return settings that make librdkafka connect in the same way as Moldau's own Kafka client.

    Other keys are dropped, and Python's TLS defaults are added.
    """
    defaults = {"ssl.key.location": settings.get("ssl.certificate.location")}
    if not settings.get("ssl.ca.pem"):
        defaults["ssl.ca.location"] = os.environ.get("SSL_CERT_FILE") or os.environ.get("SSL_CERT_DIR")
    return {key: value for key, value in {**defaults, **settings}.items() if value and key in CONNECTION_SETTINGS}


def mechanism_of(settings: Mapping[str, str]) -> str:
    """Return the configured SASL mechanism."""
    return settings.get("sasl.mechanism") or settings.get("sasl.mechanisms") or "GSSAPI"


def can_log_in(settings: Mapping[str, str]) -> bool:
    """Return whether our own connections support the login in `settings`. librdkafka supports more logins."""
    sasl = settings.get("security.protocol", "").lower().startswith("sasl")
    return not settings.get("ssl.keystore.location") and (not sasl or _supports_mechanism(settings))


def _supports_mechanism(settings: Mapping[str, str]) -> bool:
    mechanism = mechanism_of(settings)
    return mechanism in MECHANISMS or (mechanism == OAUTHBEARER and supports_token_settings(settings))


def sasl_dialogue(settings: Mapping[str, str], nonce: str = "") -> SaslClientMessages:
    """Return a generator of the client's SASL messages. This blocks if it must request an access token.

    Unusable settings raise LoginFailed. The generator also raises it if the broker fails to authenticate itself.
    """
    mechanism = mechanism_of(settings)
    user = settings.get("sasl.username", "")
    password = settings.get("sasl.password", "")
    if mechanism not in (*MECHANISMS, OAUTHBEARER):
        raise LoginFailed(f"this command does not support {mechanism}: use {', '.join(MECHANISMS)} or {OAUTHBEARER}")
    extensions: list[str] = []
    if mechanism == OAUTHBEARER:
        password = current_token(settings).text
        extensions = [f"{name}={value}" for name, value in token_tenant(settings).extensions().items()]
    elif not (user and password):
        raise LoginFailed(f"{mechanism} needs sasl.username and sasl.password")
    nonce = nonce or secrets.token_urlsafe(NONCE_BYTES)
    return _raising_login_failed(sasl_client.client_messages(mechanism, user, password, nonce, extensions))


def _raising_login_failed(messages: SaslClientMessages) -> SaslClientMessages:
    """Wrap a SASL dialogue so that it raises LoginFailed instead of AuthenticationFailed."""
    try:
        yield from messages
    except AuthenticationFailed as error:
        raise LoginFailed(str(error)) from None

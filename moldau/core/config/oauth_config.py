"""OAUTHBEARER settings, under Kafka's names, and their effective values for one listener.

    sasl.oauthbearer.jwks.endpoint.url=https://login.example.org/keys       or file:///etc/moldau/keys.json

Unsigned tokens are accepted only if `sasl.server.callback.handler.class` names Kafka's class for them. Anyone can forge
such a token, so this is for development only.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import int32_option, option, parse, table
from moldau.security.sasl.jaas import parse_jaas
from moldau.security.sasl.oauthbearer import ExpectedClaims

JWKS_URL_KEY = "sasl.oauthbearer.jwks.endpoint.url"
CALLBACK_HANDLER_KEY = "sasl.server.callback.handler.class"
PASSWORD_USERS_KEY = "moldau.oauthbearer.password.users.allowed"
_PACKAGE = "org.apache.kafka.common.security.oauthbearer"
SIGNED_HANDLERS = (f"{_PACKAGE}.OAuthBearerValidatorCallbackHandler",)
UNSIGNED_HANDLER = f"{_PACKAGE}.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler"
MS_PER_S = 1000
_LOGIN_MODULE = "OAuthBearerLoginModule"
_CA = "ssl.truststore.location"
_CA_KIND = "ssl.truststore.type"


def _prefix_problem(text: str) -> str | None:
    return "it must not contain '/', which separates a tenant from its user" if "/" in text else None


@dataclass(frozen=True, slots=True, kw_only=True)
class OAuthConfig:
    """Defaults for all OAUTHBEARER listeners."""

    keys_url: str = option(
        JWKS_URL_KEY,
        "",
        nullable=True,
        doc="The https:// or file:// URL of the keys that sign OAUTHBEARER tokens (JWKS).",
    )
    refresh_ms: int = option(
        "sasl.oauthbearer.jwks.endpoint.refresh.ms",
        3_600_000,
        at_least=1000,
        doc="How often the keys that sign tokens are fetched.",
    )
    backoff_ms: int = option(
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.ms",
        100,
        at_least=1,
        doc="The wait after the first failed attempt to fetch the keys. It doubles with each further failure.",
    )
    backoff_max_ms: int = option(
        "sasl.oauthbearer.jwks.endpoint.retry.backoff.max.ms",
        10_000,
        at_least=1,
        doc="The longest wait between two attempts to fetch the keys.",
    )
    fetch_timeout_ms: int = int32_option(
        "moldau.oauthbearer.jwks.timeout.ms",
        10_000,
        at_least=1,
        doc="Timeout for fetching the keys.",
    )
    issuer: str = option(
        "sasl.oauthbearer.expected.issuer", "", nullable=True, doc="The issuer (iss) that tokens must contain."
    )
    audiences: tuple[str, ...] = option(
        "sasl.oauthbearer.expected.audience",
        (),
        doc="Tokens must contain one of these audiences (aud). If empty, tokens that contain an audience are rejected.",
    )
    clock_skew_s: int = int32_option(
        "sasl.oauthbearer.clock.skew.seconds",
        30,
        at_least=0,
        doc="The maximum difference between the clocks of the issuer and the broker in seconds.",
    )
    subject_claim: str = option(
        "sasl.oauthbearer.sub.claim.name",
        "sub",
        doc="The claim that contains the user name. The principal is User:NAME.",
    )
    subject_prefix: str = option(
        "moldau.oauthbearer.sub.prefix",
        "",
        nullable=True,
        check=_prefix_problem,
        doc="A prefix, such as oidc-, for the user name of every token, so that no token can pose as a local user.",
    )
    password_users_allowed: bool = option(
        PASSWORD_USERS_KEY,
        True,
        doc="Whether a token may log in under the name of a user who has a SCRAM or PLAIN password, and so get that "
        "user's rights.",
    )
    tenant_claim: str = option(
        "moldau.oauthbearer.tenant.claim.name",
        "",
        nullable=True,
        doc="The claim that names the user's tenant; dots select nested claims. The principal is User:TENANT/NAME.",
    )
    tenant_required: bool = option(
        "moldau.oauthbearer.tenant.claim.required",
        False,
        doc="Whether tokens without the tenant claim are rejected. Otherwise their users have no tenant. It has no "
        "effect while no tenant claim is named.",
    )
    groups_claim: str = option(
        "moldau.oauthbearer.groups.claim.name",
        "",
        nullable=True,
        doc="The claim that lists the user's groups; dots select nested claims. ACLs for Group:NAME apply to members.",
    )
    groups_max: int = int32_option(
        "moldau.oauthbearer.groups.max", 200, at_least=1, doc="Tokens with more groups are rejected."
    )
    handler: str = option(
        CALLBACK_HANDLER_KEY,
        "",
        nullable=True,
        choices=("", *SIGNED_HANDLERS, UNSIGNED_HANDLER),
        doc="Kafka's class for OAUTHBEARER tokens. The class with Unsecured in its name accepts unsigned tokens, which "
        "anyone can write: for development only.",
    )


@dataclass(frozen=True, slots=True)
class OAuthListenerSettings:
    """One listener's requirements for OAuth tokens.

    `ca_path` is a PEM file of the CAs to trust for the key server. If it is empty, the system's CAs are trusted.
    """

    config: OAuthConfig
    wanted: ExpectedClaims
    unsigned: bool
    ca_path: str = ""


def oauth_listener_settings(
    value: Callable[[str], str | None], jaas: str | None, listener: str
) -> OAuthListenerSettings:
    """Return a listener's effective OAuth settings. Raise ConfigError if they are invalid.

    `value` looks up the most specific value of a key.
    """
    config = parse(OAuthConfig, {key: text for key in table(OAuthConfig) if (text := value(key)) is not None})
    unsigned = config.handler == UNSIGNED_HANDLER
    if not unsigned:
        _check_url(config.keys_url, listener)
    wanted = ExpectedClaims(
        config.issuer,
        config.audiences,
        config.subject_claim,
        config.clock_skew_s * MS_PER_S,
        config.subject_prefix,
        config.tenant_claim,
        config.tenant_required,
        config.groups_claim,
        config.groups_max,
    )
    return OAuthListenerSettings(config, wanted, unsigned, _ca_path(jaas) if jaas else "")


def _check_url(url: str, listener: str) -> None:
    """Raise ConfigError unless the JWKS URL is a local file, or HTTPS without credentials."""
    if not url:
        raise ConfigError(
            f"listener {listener} has OAUTHBEARER enabled, but {JWKS_URL_KEY} is not set (for development, "
            f"{CALLBACK_HANDLER_KEY}={UNSIGNED_HANDLER} accepts unsigned tokens)"
        )
    from urllib.parse import urlsplit  # imported late, so that a node without OAUTHBEARER starts faster

    parts = urlsplit(url)
    if parts.scheme == "file" and parts.path and parts.netloc in ("", "localhost"):
        return
    if parts.scheme != "https" or not parts.hostname or parts.username is not None:
        raise ConfigError(
            f"{JWKS_URL_KEY} of listener {listener} must be https://HOST/PATH or file:///PATH, without a password"
        )


def _ca_path(jaas: str) -> str:
    """Return the PEM trust store's path from an OAUTHBEARER JAAS configuration, or "" if none is set."""
    module = parse_jaas(jaas)
    if module.name != _LOGIN_MODULE:
        raise ConfigError(f"the JAAS configuration for OAUTHBEARER uses {module.name}, not {_LOGIN_MODULE}")
    path = module.options.get(_CA, "")
    if path and module.options.get(_CA_KIND, "JKS").upper() != "PEM":
        raise ConfigError(f"{_CA} of the JAAS configuration for OAUTHBEARER must be a PEM file: {_CA_KIND}=PEM")
    return path

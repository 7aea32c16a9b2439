"""Keeps a client with renewed access tokens in the same tenant. Its user may change.

The broker names the tenant at the first login. Every later login, also those of librdkafka, tells the broker to expect
that tenant (see `moldau.security.sasl.expected_tenant`). The client reads no claim itself.

A `Connection` and its copies share one `TokenTenant` for each source of tokens. A new `Connection` starts afresh.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from moldau.client.errors import TenantChanged
from moldau.client.net.known_brokers import KnownBrokers
from moldau.security.sasl.expected_tenant import EXTENSION, announced_tenant, announcement, mismatch, mismatch_in

EXTENSIONS = "sasl.oauthbearer.extensions"  # librdkafka's setting: NAME=VALUE pairs with commas between them
_ENDPOINT = "sasl.oauthbearer.token.endpoint.url"
_SOURCE_PREFIXES = ("bootstrap.servers", "sasl.oauthbearer.")


@dataclass(slots=True)
class TokenTenant:
    """The tenant to which all tokens of one source must belong. `name` is empty until it is declared or learned."""

    name: str = ""
    known: KnownBrokers = field(default_factory=KnownBrokers)  # for logins that only check a token
    checked_token: str = field(default="", repr=False)  # the latest token that such a login has accepted

    def extensions(self) -> dict[str, str]:
        """Return the SASL extensions that make the broker reject the token of another tenant."""
        return {EXTENSION: self.name} if self.name else {}

    def on_login_response(self, message: str | None) -> None:
        """Learn the tenant from the message of a SaslAuthenticate response. Raise TenantChanged for another tenant."""
        if announced := announced_tenant(message):
            self.name = self.name or announced
            # Two first logins may run at once, and then neither of them has sent the extension.
            message = mismatch(self.name, announced)
        _raise_if_changed(message)

    def error_callback(self, callback: Callable[[Any], None] | None) -> Callable[[Any], None]:
        """Return an `error_cb` that raises TenantChanged from the client's `poll`, and passes other errors on.

        Otherwise librdkafka would repeat the rejected login for ever.
        """

        def on_error(error: Any) -> None:
            _raise_if_changed(error.str().partition(" (after ")[0])  # without librdkafka's state and timing
            if callback is not None:
                callback(error)

        return on_error


class TokenSettings(dict[str, str]):
    """Client settings that refer to their `TokenTenant`, so that every login with them expects that tenant."""

    def __init__(self, settings: Mapping[str, str], tenant: TokenTenant) -> None:
        super().__init__(settings)
        self.tenant = tenant


class TokenTenants:
    """The tenants of the token sources that a `Connection` and its copies log in with."""

    def __init__(self) -> None:
        self._tenants: dict[frozenset[tuple[str, str]], TokenTenant] = {}

    def attach(self, settings: Mapping[str, str], known: KnownBrokers) -> Mapping[str, str]:
        """Return the settings as TokenSettings if their tokens can change, and otherwise as they are."""
        is_bearer = "OAUTHBEARER" in (settings.get("sasl.mechanism"), settings.get("sasl.mechanisms"))
        if not is_bearer or settings.get("sasl.password") or not settings.get(_ENDPOINT):
            return settings
        source = frozenset(item for item in settings.items() if item[0].startswith(_SOURCE_PREFIXES))
        return TokenSettings(settings, self._tenants.setdefault(source, TokenTenant(_declared_tenant(settings), known)))


def token_tenant(settings: Mapping[str, str]) -> TokenTenant:
    """Return the tenant that a login with these settings must be in. Plain settings can only declare it."""
    return settings.tenant if isinstance(settings, TokenSettings) else TokenTenant(_declared_tenant(settings))


def with_tenant_of(original: Mapping[str, str], copy: Mapping[str, str]) -> Mapping[str, str]:
    """Return a copy of some settings so that it expects the same tenant as the original."""
    return TokenSettings(copy, original.tenant) if isinstance(original, TokenSettings) else copy


def declaring_tenant(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the setting that adds the expected tenant to any other extensions, or nothing if it is unknown."""
    name = token_tenant(settings).name
    if not name or _declared_tenant(settings):
        return {}
    pairs = [settings.get(EXTENSIONS, ""), announcement(name)]
    return {EXTENSIONS: ",".join(filter(None, pairs))}


def _declared_tenant(settings: Mapping[str, str]) -> str:
    """Return the tenant that `sasl.oauthbearer.extensions` names, or ""."""
    extensions = dict(pair.strip().partition("=")[::2] for pair in settings.get(EXTENSIONS, "").split(","))
    return extensions.get(EXTENSION, "")


def _raise_if_changed(message: str | None) -> None:
    if reason := mismatch_in(message):
        raise TenantChanged(reason)

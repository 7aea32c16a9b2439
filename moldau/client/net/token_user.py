"""Keeps a client with renewed access tokens logged in as the same user, and so in the same tenant.

The broker names the user at the first login. Every later login, also those of librdkafka, tells the broker to expect
that user (see `moldau.security.sasl.expected_user`). The client reads no claim itself.

A `Connection` and its copies share one `TokenUser` for each source of tokens. A new `Connection` starts afresh.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any

from moldau.client.errors import UserChanged
from moldau.client.net.known_brokers import KnownBrokers
from moldau.security.sasl import expected_user
from moldau.security.sasl.expected_user import EXTENSION

EXTENSIONS = "sasl.oauthbearer.extensions"  # librdkafka's setting: NAME=VALUE pairs with commas between them
_ENDPOINT = "sasl.oauthbearer.token.endpoint.url"
_SOURCE_PREFIXES = ("bootstrap.servers", "sasl.oauthbearer.")


@dataclass(slots=True)
class TokenUser:
    """The user to whom all tokens of one source must belong. `name` is empty until it is declared or learned."""

    name: str = ""
    known: KnownBrokers = field(default_factory=KnownBrokers)  # for logins that only check a token
    checked_token: str = field(default="", repr=False)  # the latest token that such a login has accepted

    def extensions(self) -> dict[str, str]:
        """Return the SASL extensions that make the broker reject the token of another user."""
        return {EXTENSION: expected_user.extension_value(self.name)} if self.name else {}

    def on_login_response(self, message: str | None) -> None:
        """Learn the user from the message of a SaslAuthenticate response. Raise UserChanged for another user."""
        announced = expected_user.announced_user(message)
        self.name = self.name or announced
        # Two first logins may run at once, and then neither of them has sent the extension.
        if announced and announced != self.name:
            message = expected_user.mismatch(self.name, announced)
        _raise_if_changed(message)

    def error_callback(self, callback: Callable[[Any], None] | None) -> Callable[[Any], None]:
        """Return an `error_cb` that raises UserChanged from the client's `poll`, and passes other errors on.

        Otherwise librdkafka would repeat the rejected login for ever.
        """

        def on_error(error: Any) -> None:
            _raise_if_changed(error.str().partition(" (after ")[0])  # without librdkafka's state and timing
            if callback is not None:
                callback(error)

        return on_error


class TokenSettings(dict[str, str]):
    """Client settings that refer to their `TokenUser`, so that every login with them expects that user."""

    def __init__(self, settings: Mapping[str, str], user: TokenUser) -> None:
        super().__init__(settings)
        self.user = user


class TokenUsers:
    """The users of the token sources that a `Connection` and its copies log in with."""

    def __init__(self) -> None:
        self._users: dict[frozenset[tuple[str, str]], TokenUser] = {}

    def attach(self, settings: Mapping[str, str], known: KnownBrokers) -> Mapping[str, str]:
        """Return the settings as TokenSettings if their tokens can change, and otherwise as they are."""
        is_bearer = "OAUTHBEARER" in (settings.get("sasl.mechanism"), settings.get("sasl.mechanisms"))
        if not is_bearer or settings.get("sasl.password") or not settings.get(_ENDPOINT):
            return settings
        source = frozenset(item for item in settings.items() if item[0].startswith(_SOURCE_PREFIXES))
        return TokenSettings(settings, self._users.setdefault(source, TokenUser(_declared_user(settings), known)))


def token_user(settings: Mapping[str, str]) -> TokenUser:
    """Return the user that a login with these settings must be. Plain settings can only declare it."""
    return settings.user if isinstance(settings, TokenSettings) else TokenUser(_declared_user(settings))


def with_user_of(original: Mapping[str, str], copy: Mapping[str, str]) -> Mapping[str, str]:
    """Return a copy of some settings so that it expects the same user as the original."""
    return TokenSettings(copy, original.user) if isinstance(original, TokenSettings) else copy


def declaring_user(settings: Mapping[str, str]) -> dict[str, str]:
    """Return the setting that declares the expected user beside any other extensions, or nothing if that is unknown."""
    if _declared_user(settings) or not (extensions := token_user(settings).extensions()):
        return {}
    pairs = [settings.get(EXTENSIONS, ""), f"{EXTENSION}={extensions[EXTENSION]}"]
    return {EXTENSIONS: ",".join(filter(None, pairs))}


def _declared_user(settings: Mapping[str, str]) -> str:
    """Return the user that `sasl.oauthbearer.extensions` names, or ""."""
    extensions = dict(pair.strip().partition("=")[::2] for pair in settings.get(EXTENSIONS, "").split(","))
    return expected_user.user_in_extension(extensions.get(EXTENSION, ""))


def _raise_if_changed(message: str | None) -> None:
    if reason := expected_user.mismatch_in(message):
        raise UserChanged(reason)

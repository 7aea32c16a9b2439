"""Stores the tokens of `moldau login`, and refreshes them for every client that uses the login.

A client names the file in `sasl.oauthbearer.token.endpoint.url`, like a file with a plain token. The file's name ends
with SUFFIX, and its content is a SavedLogin as JSON. It is replaced atomically. A lock lets only one process refresh at
a time, because a provider may end the login when a refresh token is used twice.
"""

from __future__ import annotations

import fcntl
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import msgspec

from moldau.client.errors import LoginEnded, ProviderUnavailable, SignOnFailed
from moldau.client.oidc.model import OidcSettings, Tokens, require_extra
from moldau.core.base.private_files import write_private
from moldau.core.net.access_token import ENDPOINT, AccessToken, access_token, is_token_file, token_path

SUFFIX = ".login.json"

_used_paths: set[Path] = set()  # the logins from which this process has taken a token


@dataclass(frozen=True, slots=True)
class SavedLogin:
    """A provider's settings and the user's tokens. After a logout, only the settings remain."""

    provider: OidcSettings
    tokens: Tokens | None = None


class LoginFile:
    """The file of one saved login. Only its owner can read it."""

    def __init__(self, path: Path) -> None:
        self.path = path

    def read(self) -> SavedLogin:
        """Return the saved login. Raise LoginEnded if the file is missing or damaged."""
        try:
            return msgspec.json.decode(self.path.read_bytes(), type=SavedLogin)
        except (OSError, msgspec.DecodeError, UnicodeDecodeError) as error:
            raise LoginEnded(f"cannot read the login in {self.path}: {getattr(error, 'strerror', error)}") from None

    def save(self, login: SavedLogin) -> None:
        with self._locked():
            self._write(login)

    def take_tokens(self) -> SavedLogin:
        """Remove the tokens from the file, and return the login as it was."""
        with self._locked():
            login = self.read()
            self._write(replace(login, tokens=None))
        return login

    def current_tokens(self, now_s: Callable[[], float] = time.time) -> Tokens:
        """Return valid tokens, and refresh them first if that is due. Raise LoginEnded or ProviderUnavailable."""
        tokens = self.read().tokens
        if tokens and not tokens.needs_refresh(now_s()):
            return tokens
        with self._locked():
            login = self.read()  # another process may have changed it meanwhile
            if login.tokens is None:
                raise LoginEnded("you have logged out")
            if not login.tokens.needs_refresh(now_s()):
                return login.tokens
            require_extra()
            from moldau.client.oidc.provider import IdentityProvider  # slow to import

            try:
                tokens = IdentityProvider(login.provider, now_s).refresh(login.tokens)
            except ProviderUnavailable:
                raise
            except SignOnFailed as error:
                raise LoginEnded(f"your login has ended: {error}") from None
            if tokens is login.tokens:
                # Try again after half of the remaining time, so that not every connection waits for the provider.
                tokens = replace(tokens, issued_s=now_s())
            self._write(replace(login, tokens=tokens))
            return tokens

    def _write(self, login: SavedLogin) -> None:
        write_private(self.path, msgspec.json.encode(login).decode(), replace=True)

    @contextmanager
    def _locked(self) -> Iterator[None]:
        with self.path.with_suffix(".lock").open("a") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            yield


def uses_saved_login(settings: Mapping[str, str]) -> bool:
    """Return whether a client takes its access tokens from a file of `moldau login`."""
    return not settings.get("sasl.password") and settings.get(ENDPOINT, "").endswith(SUFFIX) and is_token_file(settings)


def current_token(settings: Mapping[str, str]) -> AccessToken:
    """Return a client's access token, from a saved login or any source of `access_token`. Raise LoginFailed."""
    if not uses_saved_login(settings):
        return access_token(settings)
    path = token_path(settings)
    tokens = LoginFile(path).current_tokens()
    _used_paths.add(path)
    return AccessToken(tokens.access_token, tokens.expires_s)


def confirm_if_used(settings: Mapping[str, str]) -> None:
    """Raise LoginEnded if this process has used the saved login in `settings`, and that login has ended.

    A process can have the settings without using the login. The console, for example, logs in only as its users. Raise
    ProviderUnavailable if the token has expired and cannot be refreshed now.
    """
    if token_path(settings) in _used_paths:
        current_token(settings)

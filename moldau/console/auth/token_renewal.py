"""Keeps the access token of a single sign-on valid while its session lasts."""

from __future__ import annotations

import logging
import threading
from typing import TYPE_CHECKING

from moldau.client.errors import SignOnFailed
from moldau.client.oidc.model import Tokens
from moldau.core.base.defaults import new_default_advice

if TYPE_CHECKING:
    from moldau.client.oidc.provider import IdentityProvider

RETRY_S = 10.0
LOGOUT_URL_MAX = "oidc-max-logout-url"
LONG_URL = 2000  # Microsoft Entra publishes no limit, but is reported to reject longer URLs
log = logging.getLogger("moldau.console")


class TokenRenewal:
    """One user's tokens. Only one thread refreshes them at a time, because a refresh token may be valid only once."""

    def __init__(self, provider: IdentityProvider, tokens: Tokens) -> None:
        self._provider = provider
        self._tokens = tokens
        self._retry_at_s = 0.0
        self._lock = threading.Lock()

    def access_token(self) -> str:
        """Return a valid access token, and refresh it first if that is due. Raise SignOnFailed if there is none."""
        now_s = self._provider.now_s
        # While the token is valid, do not wait for another thread's refresh.
        if self._lock.acquire(blocking=now_s() >= self._tokens.expires_s):
            try:
                tokens = self._tokens
                if tokens.needs_refresh(now_s()) and now_s() >= self._retry_at_s:
                    self._tokens = self._provider.refresh(tokens)
                    if self._tokens is tokens:
                        self._retry_at_s = min(now_s() + RETRY_S, tokens.expires_s)
            finally:
                self._lock.release()
        return self._tokens.access_token

    def end(self, return_url: str, url_max: int | None) -> str | None:
        """Revoke the refresh token. Return the provider's logout page, if it has one.

        `url_max` limits the length of that page's URL. With 0 or None there is no limit, but None warns of a long URL.
        """
        with self._lock:
            try:
                self._provider.revoke(self._tokens)
            except SignOnFailed as error:
                log.warning("cannot revoke the refresh token of %r: %s", self._tokens.name, error)
            url = self._provider.logout_url(self._tokens, return_url, url_max or 0)
        if url and url_max is None and len(url) > LONG_URL:
            log.warning(
                "the logout URL of %r has %d characters; if the provider rejects it, the session there stays open. %s",
                self._tokens.name,
                len(url),
                new_default_advice(LOGOUT_URL_MAX),
            )
        return url

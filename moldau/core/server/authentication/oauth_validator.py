"""Validates OAUTHBEARER tokens off the event loop, and keeps the signing keys (JWKS) up to date.

A signature check takes from 0.25 ms (RS256) to 2 ms (ES512). That is too long for the loop when many tokens arrive at
once, so the check runs in a thread. A token with an unknown key id waits for the next key fetch and is checked once
more. The reason for rejecting a token is logged, but not sent to the client.

Keys are fetched in a second thread, so a slow key server does not delay tokens whose key is known. If a fetch fails,
the previous keys stay in use.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any

from moldau.core.base.clock import Clock
from moldau.core.base.errors import ConfigError
from moldau.core.base.executors import Executor
from moldau.core.base.extras import install_command
from moldau.core.base.pending import Pending, completed
from moldau.core.config.oauth_config import OAuthListenerSettings
from moldau.core.server.authentication.jwks import fetch_jwks
from moldau.security.errors import InvalidToken, UnknownSigningKey
from moldau.security.jwt.claims import parse, validate_claims
from moldau.security.jwt.key_refresh import KeyRefreshSchedule
from moldau.security.sasl.oauthbearer import ValidatedToken

log = logging.getLogger("moldau.server")

# Limits the number of tokens that are being validated or wait for a key. A limit is needed, because anyone can send
# tokens.
WAITING_MAX = 1000
SIGNATURES = "moldau.security.jwt.signatures"

ValidationOutcome = ValidatedToken | InvalidToken


class OAuthTokenValidator:
    """Validates the OAuth tokens of one listener.

    The first of `workers` checks signatures, and the second fetches keys. The constructor raises ConfigError if
    python-jose is needed and not installed.
    """

    def __init__(self, settings: OAuthListenerSettings, clock: Clock, workers: tuple[Executor, Executor]) -> None:
        self._settings = settings
        self._clock = clock
        self._checks, self._fetches = workers
        config = settings.config
        self._times = KeyRefreshSchedule(config.refresh_ms, config.backoff_ms, config.backoff_max_ms)
        self._signatures = None if settings.unsigned else _signatures()
        self._keys: Any = {}
        self._checking = 0
        self._waiting: list[Callable[[], None]] = []  # tokens whose key may come with the next fetch

    def check(self, token: str) -> Pending[ValidationOutcome]:
        """Validate a token. The result is the validated token or the reason for rejecting it."""
        if self._checking >= WAITING_MAX:
            return completed(InvalidToken("too many tokens are being checked"))
        answer: Pending[ValidationOutcome] = Pending()
        self._submit(token, answer, again=True)
        return answer

    def tick(self, _now_ms: int) -> None:
        """Fetch the keys if they are due. Call periodically, and once before the first token."""
        if self._settings.unsigned or not self._times.begin(self._clock.monotonic_ms()):
            return
        config = self._settings.config
        self._fetches.submit(partial(self._fetch, config.keys_url, config.fetch_timeout_ms), self._fetched)

    # -- tokens

    def _submit(self, token: str, answer: Pending[ValidationOutcome], *, again: bool) -> None:
        """Verify a token in the worker thread. `again` allows one retry after fetching new keys."""
        self._checking += 1
        keys = self._keys

        def verified(bearer: Any, error: Any) -> None:
            self._checking -= 1
            if isinstance(error, UnknownSigningKey) and keys is not self._keys:
                self._submit(token, answer, again=again)  # new keys arrived meanwhile: retry without a fetch
            else:
                self._verified(token, answer, again, bearer, error)

        self._checks.submit(partial(self._verify, token, keys, self._clock.wall_ms()), verified)

    def _verify(self, token: str, keys: Any, now_ms: int) -> ValidatedToken:
        """Check a token's claims and, if required, its signature. This runs in the worker thread."""
        if self._signatures is None:
            return validate_claims(parse(token, unsigned=True).claims, self._settings.wanted, now_ms, unsigned=True)
        bearer: ValidatedToken = self._signatures.verify(token, keys, self._settings.wanted, now_ms)
        return bearer

    def _verified(self, token: str, answer: Pending[ValidationOutcome], again: bool, bearer: Any, error: Any) -> None:
        """Complete `answer` with the result of a token check, or queue a retry if the key is unknown."""
        if again and isinstance(error, UnknownSigningKey) and self._may_wait():
            self._waiting.append(partial(self._submit, token, answer, again=False))
            self.tick(0)
            return
        if error is None:
            answer.complete(bearer)
            return
        if not isinstance(error, InvalidToken):
            log.error("a token could not be checked: %s", type(error).__name__)
            error = InvalidToken("it could not be checked")
        log.info("rejected an OAUTHBEARER token: %s", error)
        answer.complete(error)

    def _may_wait(self) -> bool:
        """Return whether a token with an unknown key id may wait for the next key fetch.

        It may wait if the wait list has room and a fetch may bring new keys.
        """
        return len(self._waiting) < WAITING_MAX and self._times.unknown_key(self._clock.monotonic_ms())

    # -- keys

    def _fetch(self, url: str, timeout_ms: int) -> Any:
        """Fetch and parse the signing keys. This runs in the worker thread."""
        return _signatures().keys_from(fetch_jwks(url, timeout_ms, self._settings.ca_path))

    def _fetched(self, keys: Any, error: BaseException | None) -> None:
        """Store the fetched keys or log the failure, and then recheck the tokens that were waiting."""
        now_ms = self._clock.monotonic_ms()
        if error is None:
            self._keys = keys
            self._times.succeeded(now_ms)
        else:
            self._times.failed(now_ms)
            left = "still using the previous keys" if self._keys else "no token can be checked"
            log.warning("cannot fetch the signing keys from %s: %s; %s", self._settings.config.keys_url, error, left)
        waiting = self._waiting
        self._waiting = []
        for submit in waiting:
            submit()


def _signatures() -> Any:
    """Import the module that verifies signatures. Raise ConfigError if python-jose is missing."""
    try:
        return import_module(SIGNATURES)
    except ImportError as error:
        raise ConfigError(
            f"OAUTHBEARER needs {error.name or 'python-jose'}, which is not installed: {install_command('security')}"
        ) from None

"""Decides when to fetch a JSON Web Key Set again.

After a successful fetch, the next is due in `refresh_ms`. After a failure, it is due in `backoff_ms`, which doubles
with each further failure up to `backoff_max_ms`.

A token with an unknown key id triggers an immediate fetch, but at most once in UNKNOWN_KEY_MS. So tokens with made-up
key ids cannot flood the issuer with requests. This module does no I/O, and callers pass in monotonic times.
"""

from __future__ import annotations

UNKNOWN_KEY_MS = 10_000


class KeyRefreshSchedule:
    def __init__(self, refresh_ms: int, backoff_ms: int, backoff_max_ms: int) -> None:
        self._refresh_ms = refresh_ms
        self._backoff_ms = backoff_ms
        self._backoff_max_ms = max(backoff_ms, backoff_max_ms)
        self._next_backoff_ms = backoff_ms
        self._unknown_again_ms = 0
        self.fetching = False
        self.due_ms = 0

    def begin(self, now_ms: int) -> bool:
        """Return whether a fetch should start now. If so, the caller must later call `succeeded` or `failed`."""
        if self.fetching or now_ms < self.due_ms:
            return False
        self.fetching = True
        return True

    def succeeded(self, now_ms: int) -> None:
        self.fetching = False
        self._next_backoff_ms = self._backoff_ms
        self.due_ms = now_ms + self._refresh_ms

    def failed(self, now_ms: int) -> None:
        """Record a failed fetch, and schedule a retry with a growing backoff. The old keys stay valid."""
        self.fetching = False
        self.due_ms = now_ms + self._next_backoff_ms
        self._next_backoff_ms = min(2 * self._next_backoff_ms, self._backoff_max_ms)

    def unknown_key(self, now_ms: int) -> bool:
        """Request an early fetch because a token names an unknown key. Return whether a fetch is coming."""
        if self.fetching:
            return True
        if now_ms < self._unknown_again_ms:
            return False
        self._unknown_again_ms = now_ms + UNKNOWN_KEY_MS
        self.due_ms = now_ms
        return True

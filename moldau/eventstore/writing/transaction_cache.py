"""Caches the state of each stream after a transaction, so that a busy store can skip most reads.

A commit checks the version of every stream anyway. A transaction may therefore start from a cached state, without
asking the broker. If that state is stale, the commit fails, and the transaction runs again with freshly loaded states.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Any, NamedTuple

from moldau.eventstore.decider import Decider
from moldau.eventstore.states.state_cache import MAX_STATES, is_cacheable

BUSY = 8  # Cached states are used only if at least this many transactions are running. With fewer, reads are cheap.

# Cached states are used only while a score, the credit, is positive. A correct state adds 1, and a stale state
# subtracts `_STALE_COST`.
_CREDIT_MAX = 32
_STALE_COST = 4
_WAITS_MAX = 3


class Guess(NamedTuple):
    """A stream's state after an earlier transaction, which is probably still current.

    That transaction wrote its events in one batch, which ends at the offset `end` of `partition`. The batch also
    contained a record with the transaction's id. `receipt` is the name of that record's stream.

    A commit that relies on this state checks that the record still exists. Checking `version` is not enough, because a
    stream whose events have expired can start again and reach the same version.
    """

    decider: Decider[Any, Any]
    state: Any
    version: int
    receipt: str
    partition: int
    end: int
    history: int  # how often the log had lost records when this state was cached


class TransactionCache:
    def __init__(self) -> None:
        self.running = 0
        self._credit = _CREDIT_MAX
        self._guesses: dict[str, Guess] = {}  # most recently written last
        # The streams that are being committed. The value is None unless another transaction waits for the commit.
        self.committing: dict[str, asyncio.Event | None] = {}

    def guess(self, decider: Decider[Any, Any], stream: str, history: int) -> Guess | None:
        """Return a stream's cached state, or None if there is none or too many cached states were stale recently."""
        guess = self._guesses.get(stream)
        return guess if guess and guess.history == history and guess.decider is decider and self._credit > 0 else None

    def remember(self, stream: str, guess: Guess) -> None:
        """Cache a stream's state for later transactions. Evict the oldest state if the cache is full."""
        self._guesses.pop(stream, None)
        if is_cacheable(guess.state):
            self._guesses[stream] = guess
            if len(self._guesses) > MAX_STATES:
                del self._guesses[next(iter(self._guesses))]

    def saw(self, stream: str, version: int) -> None:
        """Compare a stream's cached state with its actual version, and update the credit (the cache's score).

        A current state raises the credit. A stale state lowers it, and is removed. States are scored even if no
        transaction has used them, so the credit can recover while the cache is not in use.
        """
        guess = self._guesses.get(stream)
        if guess is not None and guess.version == version:
            self._credit = min(self._credit + 1, _CREDIT_MAX)
        elif guess is not None and guess.version < version:
            del self._guesses[stream]
            self._credit = max(self._credit - _STALE_COST, -_CREDIT_MAX)

    def forget(self, stream: str) -> None:
        self._guesses.pop(stream, None)

    def begin_commit(self, streams: Iterable[str]) -> None:
        for stream in streams:
            self.committing.setdefault(stream, None)

    def end_commit(self, streams: Iterable[str]) -> None:
        """Wake the tasks that wait for a commit to these event streams to end."""
        for stream in streams:
            if (ended := self.committing.pop(stream, None)) is not None:
                ended.set()

    async def settled(self, stream: str) -> None:
        """Wait until this store has no running commit to `stream`. Give up after `_WAITS_MAX` commits in a row.

        A state that is read during a commit would cause a conflict.
        """
        for _ in range(_WAITS_MAX):
            if stream not in self.committing:
                return
            ended = self.committing[stream] = self.committing[stream] or asyncio.Event()
            await ended.wait()

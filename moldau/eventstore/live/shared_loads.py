"""Lets the followers of a stream share one load of its state after a change."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from moldau.eventstore.decider import Decider
from moldau.eventstore.states.state_cache import is_cacheable

VersionedState = tuple[Any, int]


class SharedLoads:
    """Combines concurrent calls of `load`. Only an immutable state is shared, because a follower may change its own."""

    def __init__(self, load: Callable[[Decider[Any, Any], str], Awaitable[VersionedState]]) -> None:
        self._load = load
        # The running loads, by the decider's id and the stream. A result is None if it cannot be shared.
        self._running: dict[tuple[int, str], asyncio.Future[VersionedState | None]] = {}

    async def load(self, decider: Decider[Any, Any], stream: str, version: int) -> VersionedState:
        """Return a stream's state and version, after the stream is known to have reached `version`."""
        running = self._running.get((id(decider), stream))
        if running is None:
            return await self._load_for_all(decider, stream)
        shared = await asyncio.shield(running)
        if shared is not None and shared[1] >= version:
            return shared
        return await self._load(decider, stream)

    async def _load_for_all(self, decider: Decider[Any, Any], stream: str) -> VersionedState:
        """Load a state, and pass it to the waiting followers. After a failure, each of them tries for itself."""
        key = id(decider), stream
        result = self._running[key] = asyncio.get_running_loop().create_future()
        shared = None
        try:
            loaded = await self._load(decider, stream)
            if is_cacheable(loaded[0]):
                shared = loaded
            return loaded
        finally:
            del self._running[key]
            result.set_result(shared)

"""Makes a store's writers take turns on each stream.

If n commands ran at once, their conflicts would cause about n * n / 2 calls of `decide`.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from weakref import WeakValueDictionary

from moldau.client.errors import Unreachable


class _WriteQueue:
    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self.outage: Unreachable | None = None


class WriteQueues:
    """One queue for each stream that is being written."""

    def __init__(self) -> None:
        self._queues: WeakValueDictionary[str, _WriteQueue] = WeakValueDictionary()

    @asynccontextmanager
    async def take(self, stream: str) -> AsyncIterator[None]:
        """Wait for the stream's earlier writers, and make later writers wait until the `with` block ends.

        If an earlier writer fails with Unreachable, the waiting writers fail too, so that timeouts do not add up.
        """
        queue = self._queues.get(stream)
        if queue is None:
            queue = self._queues[stream] = _WriteQueue()
        earlier = queue.outage
        async with queue.lock:
            if queue.outage is not earlier:
                raise Unreachable(str(queue.outage))
            try:
                yield
            except Unreachable as error:
                queue.outage = error
                raise

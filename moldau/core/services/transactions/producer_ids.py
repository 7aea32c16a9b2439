"""Issues producer ids from the blocks that the controller allocates to this broker (KIP-730)."""

from __future__ import annotations

from collections.abc import Callable

from moldau.core.base.errors import Refusal
from moldau.core.base.pending import Pending, completed


class ProducerIdManager:
    """Hands out ids from the current block. When it is used up, callers wait for the next block."""

    __slots__ = ("_allocate", "_block", "_waiting")

    def __init__(self, allocate: Callable[[], Pending[range | Refusal]]) -> None:
        self._allocate = allocate
        self._block: list[int] = []
        self._waiting: list[Pending[int | Refusal]] = []

    def next(self) -> Pending[int | Refusal]:
        """Issue an unused producer id. The result is an error if no new block can be allocated."""
        if self._block:
            return completed(self._block.pop())
        pending: Pending[int | Refusal] = Pending()
        self._waiting.append(pending)
        if len(self._waiting) == 1:  # only the first waiting caller requests a block
            self._allocate().then(self._on_block_allocated)
        return pending

    def _on_block_allocated(self, block: range | Refusal) -> None:
        """Give ids from a new block to the waiting callers, or pass the allocation error to all of them."""
        waiting = self._waiting
        self._waiting = []
        if isinstance(block, Refusal):
            for pending in waiting:
                pending.complete(block)
            return
        self._block = list(reversed(block))
        for pending in waiting:
            self.next().then(pending.complete)

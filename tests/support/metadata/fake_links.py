"""`Links` for tests of pure logic: they keep what was sent, and the test answers."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple

from moldau.core.net.node_client import NodeAddress, RequestOutcome


class Sent(NamedTuple):
    """One request that waits for the test's answer."""

    to: NodeAddress
    request: Any
    answer: Callable[[RequestOutcome], None]
    timeout_ms: int
    purpose: str


class FakeLinks:
    """Requests in the order they were sent."""

    def __init__(self) -> None:
        self.sent: deque[Sent] = deque()

    def send(
        self, to: NodeAddress, request: Any, then: Callable[[RequestOutcome], None], timeout_ms: int, purpose: str = ""
    ) -> None:
        self.sent.append(Sent(to, request, then, timeout_ms, purpose))

    def answer(self, outcome: RequestOutcome) -> Sent:
        """Answer the oldest request that waits."""
        first = self.sent.popleft()
        first.answer(outcome)
        return first

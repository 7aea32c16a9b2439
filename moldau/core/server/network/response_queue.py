"""Sends one connection's responses in request order.

A response that is not complete yet is *pending*. Complete responses behind it are *held*: they are encoded, and wait
for their turn. If a held response refers to a slice of a file, that file stays open. Pending and held responses count
against the memory budget for sending.

Responses that complete in the same loop iteration are written together, because system calls are expensive.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from typing import Any

from moldau.core.base.executors import do_nothing
from moldau.core.base.options import KIB
from moldau.core.base.pending import Pending
from moldau.core.net.receive_buffers import MemoryBudget
from moldau.core.net.send_queue import SendQueue, release_slices
from moldau.core.protocol.framing import response_chunks, response_frame
from moldau.core.server.dispatch.api_registry import ApiEndpoint

log = logging.getLogger("moldau.server")

# A pending response of this size is checked against the budget at once, not at the next tick.
LARGE_RESPONSE_BYTES = 64 * KIB


class ResponseQueue:
    """Queues one connection's responses and sends them in request order.

    `on_fewer_waiting` is called when the queue shrinks. `on_broken` is called when a response cannot be encoded.
    """

    __slots__ = (
        "_budget",
        "_call_soon",
        "_on_broken",
        "_on_completed",
        "_on_fewer_waiting",
        "_outbox",
        "closed",
        "due",
        "held_bytes",
        "queue",
        "waiting_bytes",
    )

    def __init__(
        self,
        outbox: SendQueue,
        budget: MemoryBudget,
        on_fewer_waiting: Callable[[], None],
        on_broken: Callable[[], None],
        call_soon: Callable[[Callable[[], None]], object],
    ) -> None:
        self._outbox = outbox
        self._budget = budget
        self._on_fewer_waiting = on_fewer_waiting
        self._on_broken = on_broken
        self._on_completed: Callable[[Any], None] = self._completed
        self._call_soon = call_soon
        self.due = False  # whether the first response is complete, and its sending is scheduled
        # The responses, oldest first. An entry is (Pending, correlation id, endpoint) or (encoded chunks, 0, None). The
        # first entry is always a Pending. If that Pending is done, a send is already scheduled.
        # Only one other class changes this queue: `RepeatedProduce` adds itself when the queue is empty, and later
        # calls `send_only` or `replace_first`.
        self.queue: deque[tuple[Any, int, Any]] = deque()
        self.held_bytes = 0
        self.waiting_bytes = 0  # the memory that the pending responses hold (the sum of their `weight`)
        self.closed = False

    def send(self, answer: Any, correlation: int, endpoint: ApiEndpoint) -> None:
        """Send a completed response now, or queue it after the pending ones."""
        if self.queue:
            self.queue.append((self._held(answer, correlation, endpoint), 0, None))
            return
        chunks = self._encode(answer, correlation, endpoint)
        if len(chunks) == 1:
            self._outbox.write(chunks[0])
        elif chunks:
            self._outbox.write_chunks(chunks)

    def wait(self, answer: Pending[Any], correlation: int, endpoint: ApiEndpoint) -> None:
        """Queue a pending response."""
        self.queue.append((answer, correlation, endpoint))
        weight = answer.weight
        self.waiting_bytes += weight
        if weight < LARGE_RESPONSE_BYTES:
            self._budget.used += weight  # an inlined `charge`, because this is the hot path
        else:
            self._budget.charge(weight)
        answer.then(self._on_completed)

    def send_only(self, frame: bytes) -> bool:
        """Send `frame` in place of the only queued response. Return False if there are other responses.

        This method releases nothing from the memory budget, so the queued response must not be charged to it: its
        `weight` must be 0.
        """
        queue = self.queue
        if len(queue) != 1 or self.closed:
            return False
        queue.pop()
        self._outbox.write(frame)
        self._on_fewer_waiting()
        return True

    def replace_first(self, answer: Pending[Any]) -> None:
        """Replace the pending response at the head of the queue with `answer`.

        The old response must not be charged to the memory budget: its `weight` must be 0.
        """
        _, correlation, endpoint = self.queue.popleft()
        self.wait(answer, correlation, endpoint)
        self.queue.rotate()

    def close(self) -> None:
        """Discard all queued responses: release the files of complete responses, and abandon the others."""
        self.closed = True
        queue = self.queue
        self.queue = deque()
        for answer, correlation, endpoint in queue:
            if endpoint is None:
                release_slices(answer)
            elif answer.done:
                release_slices(self._encode(answer.value, correlation, endpoint))
            else:
                answer.abandon()
        self._budget.give_back(self.held_bytes + self.waiting_bytes)
        self.held_bytes = self.waiting_bytes = 0
        self._on_fewer_waiting = self._on_broken = self._on_completed = do_nothing

    def _completed(self, value: Any) -> None:
        """Handle a response that has completed.

        If it is the only queued response, send it now. Otherwise it is sent later, together with the others.
        """
        if self.closed:
            return
        queue = self.queue
        if len(queue) == 1:
            answer, correlation, endpoint = queue.popleft()
            weight = answer.weight
            self.waiting_bytes -= weight
            self._budget.used -= weight
            if type(value) is bytes:
                self._outbox.write(response_frame(correlation, value, endpoint.response_flexible))
                self._on_fewer_waiting()
                return
            self._send(self._encode(value, correlation, endpoint))
        elif not queue[0][0].done:
            self._encode_completed()
        elif not self.due:
            self.due = True
            self._call_soon(self.send_due)

    def send_due(self) -> None:
        """Perform the scheduled send, if any. This runs in the next loop iteration or on closing."""
        if self.due:
            self.due = False
            self._send(self._ready())

    def _send(self, ready: list[Any]) -> None:
        """Write finished responses to the client, or release their data if the connection is closed."""
        if self.closed:
            release_slices(ready)
            return
        if len(ready) == 1:
            self._outbox.write(ready[0])
        elif ready:
            self._outbox.write_chunks(ready)
        self._on_fewer_waiting()

    def _ready(self) -> list[Any]:
        """Take the completed responses from the head of the queue."""
        queue = self.queue
        ready: list[Any] = []
        held = waited = 0
        while queue:
            answer, correlation, endpoint = queue[0]
            if endpoint is None:
                held += _bytes_in(answer)
                ready.extend(answer)
            elif answer.done:
                waited += answer.weight
                ready.extend(self._encode(answer.value, correlation, endpoint))
            else:
                break
            queue.popleft()
        self.held_bytes -= held
        self.waiting_bytes -= waited
        self._budget.give_back(held + waited)
        return ready

    def _encode_completed(self) -> None:
        """Encode the responses that are complete, but must stay queued behind an incomplete response."""
        for at, (answer, correlation, endpoint) in enumerate(self.queue):
            if endpoint is not None and answer.done:
                self.queue[at] = (self._held(answer.value, correlation, endpoint), 0, None)
                self.waiting_bytes -= answer.weight
                self._budget.give_back(answer.weight)

    def _held(self, answer: Any, correlation: int, endpoint: ApiEndpoint) -> list[Any]:
        """Encode a response that must wait for earlier responses, and charge it to the memory budget."""
        chunks = self._encode(answer, correlation, endpoint)
        size = _bytes_in(chunks)
        self.held_bytes += size
        self._budget.charge(size)
        return chunks

    def _encode(self, answer: Any, correlation: int, endpoint: ApiEndpoint) -> list[Any]:
        """Encode a response as chunks of bytes and file slices. If encoding fails, close the connection.

        This never raises. The caller may be completing several requests, and an exception would leave the others
        unanswered.
        """
        encode = endpoint.encode
        try:
            if encode is None:
                return response_chunks(correlation, endpoint.encode_chunks(answer), endpoint.response_flexible)
            body = answer if type(answer) is bytes else encode(answer)
        except Exception:
            log.exception("cannot encode a %s response: closing the connection", endpoint.api.name)
            self.closed = True
            self._on_broken()
            return []
        return [response_frame(correlation, body, endpoint.response_flexible)]


def _bytes_in(chunks: list[Any]) -> int:
    return sum(len(chunk) for chunk in chunks if isinstance(chunk, bytes))

"""Delayed operations: produce responses that wait for an offset, and fetches that wait for data.

A `Partition` notifies them when its offsets move.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from moldau.core.base.errors import ErrorCode
from moldau.core.base.pending import WEIGHT, Pending
from moldau.core.protocol import codec
from moldau.core.protocol.messages.produce import ProduceResponse

# The minimum timeout of a Produce request. In Kafka the timeout covers only the wait for other replicas, but here it
# also covers the leader's own sync.
SHORTEST_MS = 500


class OffsetWaiter(Protocol):
    deadline_ms: int

    def settled(self, part: Any, code: ErrorCode) -> None:
        """End the wait for an offset. `code` is NONE if the offset was reached.

        `part` is the context that the waiter supplied when it began to wait, such as one partition's response.
        """


class DelayedResponse(Pending[Any]):
    """A response that waits for an offset in each of its partitions."""

    __slots__ = ("deadline_ms", "remaining", "response")

    def __init__(self, response: Any, deadline_ms: int) -> None:
        self.weight = WEIGHT
        self.done = False
        self.value = None
        self._listener = None
        self.on_abandoned = None
        self.response = response
        self.remaining = 0
        self.deadline_ms = deadline_ms


class DelayedProduce(DelayedResponse):
    """A Produce response that waits for its partitions. In its methods, `part` is one partition's response."""

    __slots__ = ()

    def settled(self, part: Any, code: ErrorCode) -> None:
        """Record the outcome of one partition, and complete the response after the last partition."""
        if code:
            self.failed(part, code)
        self.remaining -= 1
        if self.remaining == 0 and not self.done:  # `complete` is inlined on this hot path
            self.done = True
            self.value = self.response
            listener = self._listener
            if listener is not None:
                self._listener = None
                listener(self.value)

    def failed(self, part: Any, code: ErrorCode) -> None:
        """Put the error `code` into one partition's part of the Produce response."""
        part.error_code = code
        if code is not ErrorCode.REQUEST_TIMED_OUT:  # after a timeout the batch is in the log, and its offset is valid
            part.base_offset = -1
            part.log_append_time_ms = -1


class DelayedSingleProduce(DelayedProduce):
    """A delayed response to a `SingleBatchProduce`, which is kept in encoded form.

    Callers pass the request's API version as `part`.
    """

    __slots__ = ()

    def failed(self, part: Any, code: ErrorCode) -> None:
        """Decode the response again to put the error into it."""
        self.response = codec.decoder(ProduceResponse, part)(self.response, 0, len(self.response))[0]
        super().failed(self.response.responses[0].partition_responses[0], code)


class LegacyDelayedProduce(DelayedProduce):
    """A delayed Produce response of a version without per-record errors."""

    __slots__ = ()


class CallbackWaiter:
    """Calls a function when an offset is reached. Coordinators and ListOffsets use it."""

    __slots__ = ("_then", "deadline_ms")

    def __init__(self, then: Callable[[ErrorCode], None], deadline_ms: int) -> None:
        self._then = then
        self.deadline_ms = deadline_ms

    def settled(self, part: Any, code: ErrorCode) -> None:  # noqa: ARG002 - required by the protocol
        self._then(code)


class FetchWaiter(Protocol):
    def advanced(self, partition: Any) -> None:
        """Handle a change of `partition`: it has more to read, has failed, or was removed."""

    def committed(self) -> None:
        """Note that the high watermark has advanced.

        The waiting fetch need not end now. The follower learns the new high watermark from its next response.
        """

"""Lets the readers of several partitions wait for new records with one Fetch request.

A response wakes only the readers whose partitions have something new. The next request is sent when these readers
have asked again, so that it covers all partitions. If a reader takes too long, the others go on without it.

A request in flight cannot be extended. When a late reader returns, a request for all waiting readers is therefore sent
on another connection, and each reader takes the first response. After that, one request serves them all again.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import count

from moldau.client.errors import Unreachable
from moldau.core.protocol.messages.fetch import FetchPartition, PartitionData

RETURN_WAIT_S = 0.02  # how long the next request waits for the readers that the last response has woken

# Sends a Fetch request. The arguments are the partitions, the maximum wait in milliseconds, and a connection's number.
Fetch = Callable[[Sequence[FetchPartition], int, int], Awaitable[Mapping[int, PartitionData]]]


@dataclass(slots=True)
class _Poll:
    asked: FetchPartition
    deadline_s: float
    result: asyncio.Future[PartitionData]
    requests: int = 0  # the number of requests in flight that include it


class SharedPolls:
    """Combines the long polls for the partitions of one topic on one broker."""

    def __init__(self, fetch: Fetch) -> None:
        self._fetch = fetch
        self._loop = asyncio.get_running_loop()
        self._polls: list[_Poll] = []
        self._woken: set[int] = set()  # the partitions whose readers are expected to ask again
        self._requests: dict[int, asyncio.Task[None]] = {}  # by the number of their connection
        self._is_sending = False  # whether a request's task was created, and has not chosen its partitions yet
        self._timer: asyncio.TimerHandle | None = None

    def poll(self, asked: FetchPartition, max_wait_ms: int) -> asyncio.Future[PartitionData]:
        """Return a future for the partition's next records or error, or for an empty result after `max_wait_ms`."""
        poll = _Poll(asked, self._loop.time() + max_wait_ms / 1000, self._loop.create_future())
        self._polls.append(poll)
        self._woken.discard(asked.partition)
        self._schedule()
        return poll.result

    def close(self) -> None:
        """Fail the waiting readers with Unreachable, and send no further request."""
        if self._timer is not None:
            self._timer.cancel()
        for request in self._requests.values():
            request.cancel()
        _fail(self._polls, Unreachable("the connection was closed during a fetch"))

    def _schedule(self) -> None:
        if not self._woken:
            self._send()
        elif self._timer is None:
            self._timer = self._loop.call_later(RETURN_WAIT_S, self._send)

    def _send(self) -> None:
        """Start a request on a free connection, without waiting any longer for readers."""
        self._woken.clear()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not self._is_sending:
            self._is_sending = True
            connection = next(number for number in count() if number not in self._requests)
            self._requests[connection] = self._loop.create_task(self._request(connection))

    async def _request(self, connection: int) -> None:
        """Fetch for all waiting readers, unless the requests in flight already cover them."""
        self._is_sending = False
        # A request can name a partition only once. A further reader of that partition gets the next request.
        chosen: dict[int, _Poll] = {}
        for poll in self._polls:
            if not poll.result.done() and not (poll.requests and poll.asked.partition in chosen):
                chosen[poll.asked.partition] = poll
        polls = list(chosen.values())
        if not all(poll.requests for poll in polls):
            for poll in polls:
                poll.requests += 1
            self._schedule_uncovered()
            try:
                await self._fetch_and_wake(polls, connection)
            except Exception as error:  # noqa: BLE001 - raised in the readers
                _fail(polls, error)
            for poll in polls:
                poll.requests -= 1
        del self._requests[connection]
        self._schedule_uncovered()

    def _schedule_uncovered(self) -> None:
        """Schedule a request if a reader waits that no request in flight includes."""
        self._polls = [poll for poll in self._polls if not poll.result.done()]
        if not all(poll.requests for poll in self._polls):
            self._schedule()

    async def _fetch_and_wake(self, polls: Sequence[_Poll], connection: int) -> None:
        wait_s = max(0, min(poll.deadline_s for poll in polls) - self._loop.time())
        fetched = await self._fetch([poll.asked for poll in polls], math.ceil(wait_s * 1000), connection)
        now_s = self._loop.time()
        due = [
            poll for poll in polls if has_news(poll.asked, fetched[poll.asked.partition]) or poll.deadline_s <= now_s
        ]
        # An empty response ends all waits. Idle readers then keep the same deadline, and cause one request per wait.
        is_empty = not any(data.records for data in fetched.values())
        for poll in polls if is_empty else due:
            if not poll.result.done():
                data = fetched[poll.asked.partition]
                poll.result.set_result(data)
                if not data.error_code:
                    self._woken.add(poll.asked.partition)


def has_news(asked: FetchPartition, data: PartitionData) -> bool:
    """Return whether a response has records or an error for a partition, or shows that records can be read."""
    return bool(data.records or data.error_code or data.last_stable_offset > asked.fetch_offset)


def _fail(polls: Sequence[_Poll], error: Exception) -> None:
    for poll in polls:
        if not poll.result.done():
            poll.result.set_exception(error)

"""Event loops, worker threads and clocks of simulated processes, all in one thread and in made-up time.

`Timeline` has what is still to happen in the whole world. Each process has a `VirtualLoop` on it, which is enough of an
asyncio loop for the broker's own code, with its coroutines. What belongs to a process that has ended never happens.
"""

from __future__ import annotations

import asyncio
import contextlib
import heapq
import inspect
from collections.abc import Callable, Coroutine
from random import Random
from typing import Any, cast

from moldau.core.base.executors import DoneCallback, Work

# Looking at all nodes after each event would take longer than what they do.
WATCH_EVERY = 8


class Timeline:
    """What happens when, in the order of time; at the same time in the order of planning."""

    def __init__(self) -> None:
        self.now_ms = 0.0
        self.events = 0  # so many happened
        self._heap: list[tuple[float, int, Event]] = []
        self._planned = 0
        self.problem: BaseException | None = None  # of a coroutine: it ends the run
        self.watch: Callable[[], None] = _nobody  # looks at everything now and then
        self.watch_every = WATCH_EVERY

    def at(self, time_ms: float, event: Event) -> Event:
        self._planned += 1
        heapq.heappush(self._heap, (time_ms, self._planned, event))
        return event

    def after(self, ms: float, call: Callable[..., object], *args: object) -> Event:
        """Plan something that no process does: what the network, a client or a fault does."""
        return self.at(self.now_ms + ms, Event(None, call, args))

    def run(self, until_ms: float) -> None:
        heap = self._heap
        set_running = asyncio._set_running_loop
        try:
            while heap and heap[0][0] <= until_ms:
                self.now_ms, _, event = heapq.heappop(heap)
                call = event.call
                loop = event.loop
                if call is None or (loop is not None and loop.ended):
                    continue
                if loop is not None and loop.resumes_ms > self.now_ms:
                    self.at(loop.resumes_ms, event)
                    continue
                self.events += 1
                set_running(cast(Any, loop))
                call(*event.args)
                if not self.events % self.watch_every:
                    self.watch()
                if self.problem is not None:
                    raise self.problem
        finally:
            set_running(None)
        self.now_ms = until_ms


def _nobody() -> None:
    """Nobody looks."""


class Event:
    """A planned call, as asyncio's handles look."""

    __slots__ = ("args", "call", "loop", "time_ms")

    def __init__(self, loop: VirtualLoop | None, call: Callable[..., object], args: tuple[Any, ...]) -> None:
        self.loop = loop
        self.call: Callable[..., object] | None = call
        self.args = args
        self.time_ms = 0.0

    def cancel(self) -> None:
        self.call = None

    def cancelled(self) -> bool:
        return self.call is None

    def when(self) -> float:
        """In the loop's seconds."""
        return self.time_ms / 1000


class VirtualClock:
    """A machine's clocks: their speed is their own, and the time of day is anything."""

    def __init__(self, timeline: Timeline, speed: float, wall_ms: int) -> None:
        self._timeline = timeline
        self.speed = speed
        self.wall_offset_ms = wall_ms

    def monotonic_ms(self) -> int:
        return int(self._timeline.now_ms * self.speed) + 1000

    def wall_ms(self) -> int:
        return self.wall_offset_ms + self.monotonic_ms()


class VirtualLoop:
    """The event loop of one simulated process: what the broker and asyncio's own parts use of one."""

    def __init__(self, timeline: Timeline, clock: VirtualClock) -> None:
        self.ended = False
        self.resumes_ms = 0.0  # it stands still until then, as after SIGSTOP
        self._spawned: list[Coroutine[Any, Any, Any]] = []
        self._timeline = timeline
        self._clock = clock

    def call_soon(self, callback: Callable[..., object], *args: Any, context: object = None) -> Any:
        timeline = self._timeline
        return timeline.at(timeline.now_ms, Event(self, callback, args))

    call_soon_threadsafe = call_soon

    def call_later(self, delay: float, callback: Callable[..., object], *args: Any, context: object = None) -> Any:
        return self.call_at(self.time() + delay, callback, *args)

    def call_at(self, when: float, callback: Callable[..., object], *args: Any, context: object = None) -> Any:
        event = Event(self, callback, args)
        event.time_ms = when * 1000
        timeline = self._timeline
        left_ms = (when - self.time()) * 1000 / self._clock.speed
        return timeline.at(timeline.now_ms + max(left_ms, 0.0), event)

    def time(self) -> float:
        return self._timeline.now_ms * self._clock.speed / 1000 + 1

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=cast(Any, self))

    def create_task(self, coro: Any, *, name: str | None = None, context: object = None) -> asyncio.Task[Any]:
        task = asyncio.Task(coro, loop=cast(Any, self), name=name)
        task._log_destroy_pending = False  # type: ignore[attr-defined] # the end of a process leaves many
        return task

    def get_debug(self) -> bool:
        return False

    def is_closed(self) -> bool:
        return False

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        if not self.ended:
            raise AssertionError(str(context))

    def spawn(self, coroutine: Any) -> None:
        """Run a coroutine; what it raises ends the simulation."""

        async def live() -> None:
            try:
                await coroutine
            except Exception as error:
                self._timeline.problem = error

        living = live()
        self._spawned += (coroutine, living)
        self.create_task(living)

    def end(self) -> None:
        """The process ends here and now: nothing of it happens any more, not even what it would do at an end."""
        self.ended = True
        for each in self._spawned:
            if inspect.getcoroutinestate(each) == inspect.CORO_CREATED:
                each.close()  # it was about to begin: Python would warn that nobody awaited it


class VirtualWorker:
    """A thread: one call after the other, each of which takes its time."""

    def __init__(self, timeline: Timeline, loop: VirtualLoop, random: Random, took_ms: tuple[int, ...]) -> None:
        self._timeline = timeline
        self._loop = loop
        self._random = random
        self._took_ms = took_ms
        self._free_ms = 0.0

    def submit(self, work: Work, done: DoneCallback) -> None:
        self._free_ms = max(self._free_ms, self._timeline.now_ms) + self._random.choice(self._took_ms)
        self._timeline.at(self._free_ms, Event(self._loop, self._run, (work, done)))

    def _run(self, work: Work, done: DoneCallback) -> None:
        result = None
        failure = None
        try:
            result = work()
        except Exception as error:
            failure = error
        self._loop.call_soon(done, result, failure)

    def close(self) -> None:
        """Nothing to stop."""


def abandon(coroutine: Any) -> None:
    """Close what a process would have gone on with."""
    with contextlib.suppress(RuntimeError):
        coroutine.close()

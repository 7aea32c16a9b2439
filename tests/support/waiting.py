"""The one way in which a test waits for something that another thread or process does.

A wait that gives up shows the condition and the values that it reads. The report of the failed test adds the logs of
its processes (`tests/support/plugins/failure_logs.py`). A test with a simulated clock advances that clock instead.
"""

from __future__ import annotations

import asyncio
import inspect
import multiprocessing.connection
import reprlib
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any

# A passing test never waits this long, so the limit is chosen for a machine that is busy with other work.
TIMEOUT_S = 90.0
# Polling costs CPU time that the awaited process needs, so the pause grows with the time that has passed.
SHORTEST_PAUSE_S = 0.002
LONGEST_PAUSE_S = 0.1

_short = reprlib.Repr()
_short.maxstring = _short.maxother = 400
_short.maxlist = _short.maxtuple = _short.maxdict = _short.maxset = 20


def wait_until[T](
    condition: Callable[[], T],
    what: str = "",
    *,
    state: Callable[[], object] | None = None,
    timeout_s: float = TIMEOUT_S,
) -> T:
    """Call `condition` until it returns a true value, and return that value.

    An exception from `condition` ends the wait, so a condition can assert that its process still runs.

    Args:
        condition: Returns a true value when the wait is over.
        what: Says what is awaited, if the source of `condition` does not.
        state: Returns what explains a timeout, for example a status that `condition` fetches anew each time.
        timeout_s: How long to wait before AssertionError is raised.
    """
    __tracebackhide__ = True
    wait = _Wait(condition, what, state, timeout_s)
    while not (value := condition()):
        time.sleep(wait.next_pause_s())
    return value


async def async_wait_until[T](
    condition: Callable[[], T | Awaitable[T]],
    what: str = "",
    *,
    state: Callable[[], object] | None = None,
    timeout_s: float = TIMEOUT_S,
) -> T:
    """Wait like `wait_until`, but let the event loop run. `condition` may be a coroutine function."""
    __tracebackhide__ = True
    wait = _Wait(condition, what, state, timeout_s)
    while True:
        value = condition()
        if inspect.isawaitable(value):
            value = await value
        if value:
            return value
        await asyncio.sleep(wait.next_pause_s())


class _Wait:
    def __init__(
        self, condition: Callable[[], object], what: str, state: Callable[[], object] | None, timeout_s: float
    ) -> None:
        self._condition = condition
        self._what = what
        self._state = state
        self._timeout_s = timeout_s
        self._started = time.monotonic()

    def next_pause_s(self) -> float:
        """Return how long to sleep before the next attempt. Raise AssertionError if the time is up."""
        __tracebackhide__ = True
        waited_s = time.monotonic() - self._started
        if waited_s >= self._timeout_s:
            raise AssertionError("\n".join(self._report()))
        return min(max(waited_s / 10, SHORTEST_PAUSE_S), LONGEST_PAUSE_S)

    def _report(self) -> list[str]:
        lines = [f"gave up after {self._timeout_s:g} s: {self._what or _source_of(self._condition)}"]
        lines += [f"  {name} = {_describe(value)}" for name, value in _variables_of(self._condition).items()]
        if self._state is not None:
            try:
                lines.append(f"  state: {self._state()}")
            except Exception as error:
                lines.append(f"  the state could not be read: {error!r}")
        return lines


def _source_of(function: Callable[[], object]) -> str:
    try:
        return " ".join(inspect.getsource(function).split())
    except OSError, TypeError:
        return repr(function)


def _variables_of(function: Callable[[], object]) -> dict[str, object]:
    """Return the variables that a function takes from the test, and the object of a bound method."""
    variables = {"self": function.__self__} if hasattr(function, "__self__") else {}
    with suppress(TypeError, ValueError):  # not a Python function, or a variable that is not assigned yet
        variables |= inspect.getclosurevars(function).nonlocals
    return variables


def _describe(value: object) -> str:
    """Return a short `repr`. An object without one of its own is shown by its attributes."""
    if type(value).__repr__ is object.__repr__ and hasattr(value, "__dict__"):
        return f"{type(value).__name__} {_short.repr(vars(value))}"
    return _short.repr(value)


def readable(sockets: list[Any], timeout_s: float) -> list[Any]:
    """Wait until some sockets can be read, and return them. Unlike `select`, this works with many open files."""
    return multiprocessing.connection.wait(sockets, timeout_s)

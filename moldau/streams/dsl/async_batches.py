"""Defines `map_batches`, a step that calls an `async def` function with the values of many records at once."""

from __future__ import annotations

import inspect
import math
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from functools import reduce
from operator import or_
from types import UnionType
from typing import Any, NamedTuple, Union, get_args, get_origin

from moldau.streams.dsl.async_steps import AsyncNode, AsyncOptions, async_node, is_async
from moldau.streams.dsl.topology import Step, function_name
from moldau.streams.dsl.windows import milliseconds

BATCH_SIZE = 100
BATCH_WAIT = timedelta(milliseconds=100)
_CONCURRENCY = 4
_SIZE_MAX = 100_000


class Batching(NamedTuple):
    """When a batch is sent. `rate_limit` is the most calls per second, or None."""

    size: int
    wait_ms: int
    rate_limit: float | None


@dataclass(frozen=True, eq=False)
class AsyncBatchNode(AsyncNode):
    """Describes a `map` whose async function takes a list of values, and returns a list of as many results."""

    batching: Batching

    @property
    def selectors(self) -> None:
        return None  # The function's argument is not a record, so the fields that it reads are unknown.

    def __str__(self) -> str:
        calls = f"{self.concurrency} batches of up to {self.batching.size} at a time"
        rate = "" if self.batching.rate_limit is None else f", {self.batching.rate_limit:g} per second"
        return f"map_batches {function_name(self.function)}: async, {calls}{rate}"


def batch_node(
    step: Step,
    function: Callable[[list[Any]], Any],
    size: int,
    within: timedelta,
    rate_limit: float | None,
    options: AsyncOptions,
    register: Callable[[str], None],
) -> AsyncBatchNode:
    """Check the arguments of `map_batches`, and return the node of a step after `step`."""
    if not is_async(function, {}) or inspect.isasyncgenfunction(function):
        raise TypeError(
            f"map_batches needs an `async def` function that returns a list, which {function_name(function)} is not. "
            "Call a blocking function with `await asyncio.to_thread(function, values)`"
        )
    is_async(function, options)  # rejects unknown options
    if type(size) is not int or not 1 <= size <= _SIZE_MAX:
        raise ValueError(f"size must be an int from 1 to {_SIZE_MAX}, not {size!r}")
    if rate_limit is not None and not (type(rate_limit) in (int, float) and 0 < rate_limit < math.inf):
        raise ValueError(f"rate_limit must be a positive number of calls per second, not {rate_limit!r}")
    batching = Batching(size, milliseconds(within, "within"), rate_limit)
    plain = async_node(step, "map", function, {"concurrency": _CONCURRENCY, **options}, register)
    return AsyncBatchNode(**vars(plain), batching=batching)


def without_exceptions(annotation: Any) -> Any:
    """Remove the exception classes from a union, such as `Vector | ValueError`. They stand for failed records."""
    if get_origin(annotation) not in (Union, UnionType):
        return annotation
    kept = [kind for kind in get_args(annotation) if not (isinstance(kind, type) and issubclass(kind, BaseException))]
    return reduce(or_, kept) if kept else annotation

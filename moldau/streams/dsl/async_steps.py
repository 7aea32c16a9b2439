"""`map`, `flat_map` and `filter` take an `async def` function, and `flat_map` also takes one that yields.

An attempt is cancelled after `timeout`. Retries wait from 0.1 to 10 seconds, and the record fails after the last one.
The step's default name is `INPUT-async`.

Calls for one record key never overlap, so if all records share a key, spread them with `with_key`. The results of a
key, and of a partition of the repartition topic, keep the order of their records.

Records wait in the step's state. So commits, rebalances and SIGTERM do not wait for a call, and `timeout` may exceed
the transaction timeout. A call whose result was not committed is repeated after a restart or a rebalance.

After a table or other updated results, the step stores each row's result, and retracts it without another call. A row
whose call fails is deleted.

All async functions and lifespans of a process share one event loop, in a thread of its own. A lifespan gets 5 seconds
to finish. `TestDriver` waits for the calls, retries without a delay, and also works in an async test.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal, TypedDict

from moldau.streams.dsl.merging import default_name, registered_name
from moldau.streams.dsl.topology import OperatorInput, OperatorNode, Step, add_operator, function_name
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.dsl.windows import milliseconds

CONCURRENCY = 32
TIMEOUT = timedelta(seconds=30)

Lifespan = Callable[[], AbstractAsyncContextManager[Any]]
StepKind = Literal["map", "flat_map", "filter"]


class AsyncOptions(TypedDict, total=False):
    """`concurrency`: the most calls at a time in one process. `timeout`: of one attempt. `retries`: further attempts.

    `name` names the step's internal topics; by default "INPUT-async", after the topic or named step before it.
    """

    concurrency: int
    timeout: timedelta
    retries: int
    name: str


@dataclass(frozen=True, eq=False)
class AsyncNode(OperatorNode):
    kind: StepKind
    function: Callable[[Any], Any]
    concurrency: int
    timeout_ms: int
    retries: int

    shape = "records that wait for an async function"
    takes_row_keys = True

    def __str__(self) -> str:
        return f"{self.kind} {function_name(self.function)}: async, {self.concurrency} at a time"


def is_async(function: object, options: AsyncOptions) -> bool:
    """Whether `function` is an `async def`. Raises TypeError for options that do not apply to it."""
    if unknown := set(options) - set(AsyncOptions.__annotations__):
        raise TypeError(f"unexpected keyword argument {min(unknown)!r}")
    callables = function, type(function).__call__
    if any(inspect.iscoroutinefunction(each) or inspect.isasyncgenfunction(each) for each in callables):
        return True
    if options:
        raise TypeError(f"{min(options)}= needs an `async def` function, which {function_name(function)} is not")
    return False


def add_async_step(
    step: Step,
    kind: StepKind,
    function: Callable[[Any], Any],
    value: ValueType,
    options: AsyncOptions,
    register: Callable[[str], None],
) -> Step:
    if kind != "flat_map" and inspect.isasyncgenfunction(function):
        raise TypeError(f"the function of {kind} must return its result; flat_map takes one that yields")
    concurrency, retries = options.get("concurrency", CONCURRENCY), options.get("retries", 0)
    for what, number, least in (("concurrency", concurrency, 1), ("retries", retries, 0)):
        if type(number) is not int or number < least:
            raise ValueError(f"{what} must be an int of at least {least}, not {number!r}")
    timeout_ms = milliseconds(options.get("timeout", TIMEOUT), "timeout", 1)
    name = registered_name(options.get("name", ""), default_name(step, "async"), register)
    node = AsyncNode(name, kind, function, concurrency, timeout_ms, retries)
    inputs = [OperatorInput(step, keeps_null_keys=True, is_timed=False)]
    results = add_operator(node, value, inputs, is_updating=step.is_updating)
    results.becomes_final = step.becomes_final
    return results

"""Adds a `map`, `flat_map` or `filter` step with an `async def` function to the topology.

Such a step is stateful: records wait in its state until their calls finish. Commits, rebalances and SIGTERM therefore
do not wait for a call, and `timeout` may exceed the transaction timeout. A call whose result was not committed is
repeated after a restart or a rebalance.

If the input can be updated, the step also stores each row's result, so that it can retract the result without another
call.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Literal, TypedDict

from moldau.streams.dsl.merging import default_name, registered_name
from moldau.streams.dsl.operator_traits import Metadata, Remembers
from moldau.streams.dsl.topology import OperatorInput, OperatorNode, Step, add_operator, function_name
from moldau.streams.dsl.values.schema import ValueType
from moldau.streams.dsl.windows import milliseconds

CONCURRENCY = 32
TIMEOUT = timedelta(seconds=30)

Lifespan = Callable[[], AbstractAsyncContextManager[Any]]
StepKind = Literal["map", "flat_map", "filter"]


class AsyncOptions(TypedDict, total=False):
    """The keyword arguments of a step that calls an async function.

    `concurrency` is the maximum number of concurrent calls in one process. `timeout` limits each attempt, and `retries`
    is the number of attempts after the first. `name` names the step's internal topics. It defaults to "INPUT-async",
    where INPUT is the preceding topic or named step.
    """

    concurrency: int
    timeout: timedelta
    retries: int
    name: str


@dataclass(frozen=True, eq=False)
class AsyncNode(OperatorNode):
    """Describes a `map`, `flat_map` or `filter` step that calls an async function."""

    kind: StepKind
    function: Callable[[Any], Any]
    concurrency: int
    timeout_ms: int
    retries: int

    shape = "records that wait for an async function"
    takes_row_keys = True
    passes_records = True
    metadata = Metadata.PASSED
    remembers = Remembers.NOTHING
    lists_all_rows = False  # Its state may lack the rows from before an upgrade.

    @property
    def async_kind(self) -> str:
        return self.kind

    @property
    def selectors(self) -> Iterable[Any] | None:
        return [self.function]

    def __str__(self) -> str:
        return f"{self.kind} {function_name(self.function)}: async, {self.concurrency} at a time"


def is_async(function: object, options: AsyncOptions) -> bool:
    """Return whether `function` is an `async def`.

    Raise TypeError if an option is unknown, or if options are given for a synchronous function.
    """
    if unknown := set(options) - set(AsyncOptions.__annotations__):
        raise TypeError(f"unexpected keyword argument {min(unknown)!r}")
    callables = function, type(function).__call__
    if any(inspect.iscoroutinefunction(call) or inspect.isasyncgenfunction(call) for call in callables):
        return True
    if options:
        raise TypeError(f"{min(options)}= needs an `async def` function, which {function_name(function)} is not")
    return False


def async_node(
    step: Step, kind: StepKind, function: Callable[[Any], Any], options: AsyncOptions, register: Callable[[str], None]
) -> AsyncNode:
    """Check the options, and return the node of a step that calls an async function after `step`."""
    if kind != "flat_map" and inspect.isasyncgenfunction(function):
        raise TypeError(f"the function of {kind} must return its result; use flat_map for a generator")
    concurrency = options.get("concurrency", CONCURRENCY)
    retries = options.get("retries", 0)
    for what, number, least in (("concurrency", concurrency, 1), ("retries", retries, 0)):
        if type(number) is not int or number < least:
            raise ValueError(f"{what} must be an int of at least {least}, not {number!r}")
    timeout_ms = milliseconds(options.get("timeout", TIMEOUT), "timeout", 1)
    name = registered_name(options.get("name", ""), default_name(step, "async"), register)
    return AsyncNode(name, kind, function, concurrency, timeout_ms, retries)


def add_async_step(step: Step, node: AsyncNode, value: ValueType) -> Step:
    """Add a step that calls an async function after `step`, and return the new step."""
    inputs = [OperatorInput(step, keeps_null_keys=True, is_timed=False)]
    results = add_operator(node, value, inputs, is_updating=step.is_updating)
    results.becomes_final = step.becomes_final
    results.take_rows_of(step, many=node.kind == "flat_map")
    return results

"""Combinators for results that may still be a `Pending`."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, TypeVar

from moldau.core.base.pending import Pending

T = TypeVar("T")
U = TypeVar("U")

ENTRY_WEIGHT = 400  # bytes of memory for one entry of a request and its part of the response


def map_pending(answer: T | Pending[T], change: Callable[[T], U]) -> U | Pending[U]:
    """`change(answer)`, now or once it is complete. Abandoning the result abandons `answer`."""
    return answer.map(change) if isinstance(answer, Pending) else change(answer)


def when_complete(answer: Any, then: Callable[[Any], None]) -> None:
    """Call `then` with the result, now or once it is complete."""
    if isinstance(answer, Pending):
        answer.then(then)
    else:
        then(answer)


def gather_pending(answers: Sequence[T | Pending[T]]) -> list[T] | Pending[list[T]]:
    """All results in order, now or once the last is complete. Abandoning the list abandons them all."""
    values: list[Any] = list(answers)
    waiting = [(index, answer) for index, answer in enumerate(values) if isinstance(answer, Pending)]
    if not waiting:
        return values
    left = len(waiting)

    def abandon() -> None:
        for _, answer in waiting:
            answer.abandon()

    result: Pending[list[T]] = Pending(abandon)

    def arrived(index: int, value: T) -> None:
        nonlocal left
        values[index] = value
        left -= 1
        if not left:
            result.complete(values)

    for index, answer in waiting:
        answer.then(partial(arrived, index))
    return result


def with_weight(answer: T, entries: int) -> T:
    """Charge a pending `answer` to the memory budget for a request with this many entries."""
    if isinstance(answer, Pending):
        answer.weight += ENTRY_WEIGHT * entries
    return answer

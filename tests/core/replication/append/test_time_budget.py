"""Slices of many partitions are spread over turns of the loop."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

import pytest

from moldau.core.replication.append.time_budget import LoopTimeBudget


class Loop:
    """Each slice takes two milliseconds."""

    def __init__(self) -> None:
        self.now_ms = 0
        self.due: list[Callable[[], None]] = []
        self.done: list[int] = []
        self.turns = LoopTimeBudget(lambda: self.now_ms, self.due.append)

    def slice(self, number: int) -> None:
        self.now_ms += 2
        self.done.append(number)
        if number < 0:
            raise ValueError(number)

    def ask(self, *numbers: int) -> None:
        for number in numbers:
            self.turns.run(partial(self.slice, number))

    def turn(self) -> None:
        (call,) = self.due
        self.due.clear()
        call()


def test_work_beyond_the_budget_waits_in_order() -> None:
    loop = Loop()
    loop.ask(1, 2, 3, 4, 5)
    assert loop.done == [1, 2]
    assert not loop.turns.has_time()
    loop.turn()
    loop.ask(6)
    assert loop.done == [1, 2, 3, 4]
    loop.turn()
    loop.turn()
    assert (loop.done, loop.due) == ([1, 2, 3, 4, 5, 6], [])


def test_a_failing_task_does_not_stop_the_others() -> None:
    loop = Loop()
    loop.ask(1, 2, -1, 3)
    with pytest.raises(ValueError, match="-1"):
        loop.turn()
    loop.turn()
    assert loop.done == [1, 2, -1, 3]

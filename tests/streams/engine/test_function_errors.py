"""An error in a user's function shows its type, file and line, in every kind of step."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from typing import Any

import pytest
from polars.exceptions import PanicException

from moldau.streams import App, Stream, TaskFailed, TestDriver, accumulate, session, sliding, tumbling

SECOND = timedelta(seconds=1)
Build = Callable[[Callable[..., Stream]], Stream]


def fail(*_: Any) -> Any:
    return json.loads("")  # the line of the library that raises is of no use


LINE = fail.__code__.co_firstlineno + 1


async def fail_async(_: Any) -> Any:
    return fail()


@dataclass
class Validated:
    def __post_init__(self) -> None:
        fail()

    k: str


class Counting:
    def __init__(self, failing: str) -> None:
        self.failing = failing

    def create(self) -> int:
        return 0

    def add(self, state: int, _: Any) -> int:
        return int(fail()) if self.failing == "add" else state + 1

    def merge(self, state: int, other: int) -> int:
        return state + other

    def result(self, state: int) -> int:
        return int(fail()) if self.failing == "result" else state


def accumulated(method: str, window: Any, read: Callable[..., Stream]) -> Stream:
    groups = read().group_by("k")
    return (groups.window(window) if window else groups).aggregate("t", n=accumulate(Counting(method)))


CASES: dict[str, Build] = {
    "validator": lambda read: read(value=Validated),
    "timestamp": lambda read: read(timestamp=fail),
    "map": lambda read: read().map(fail, value=dict),
    "async": lambda read: read().map(fail_async, value=dict),
    "filter": lambda read: read().filter(fail),
    "peek": lambda read: read().peek(fail),
    "map_record": lambda read: read().map_record(fail, value=dict),
    "reduce": lambda read: read().group_by("k").reduce("t", fail),
    "reduce in sessions": lambda read: read().group_by("k").window(session(SECOND)).reduce("t", fail),
    "process": lambda read: read().group_by("k").process("t", fail, value=dict),
    **{
        f"{method} in {window}": partial(accumulated, method, window)
        for method in ("add", "result")
        for window in (None, tumbling(SECOND), session(SECOND), sliding(SECOND))
    },
}


def run(build: Build, dead_letters: str | None) -> TestDriver:
    app = App("test")
    build(partial(app.stream, "in", dead_letters=dead_letters)).to("out")
    driver = TestDriver(app, partitions=1)
    try:
        for time in (1, 2, 9000):
            driver.send("in", b'{"k": "a"}', at=time)
    finally:
        driver.close()
    return driver


@pytest.mark.essential
@pytest.mark.parametrize("case", CASES)
def test_the_error_and_the_dead_letter_name_the_line(case: str) -> None:
    with pytest.raises(TaskFailed, match=rf"test_function_errors.py, line {LINE}: .*JSONDecodeError"):
        run(CASES[case], None)
    stack = dict(run(CASES[case], "dead").read("dead")[0].headers)["__streams.errors.stacktrace"]
    assert f'test_function_errors.py", line {LINE}, in fail' in str(stack)
    assert "JSONDecodeError" in str(stack)


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError


@pytest.mark.parametrize("error", [Unprintable, PanicException])
def test_an_unusual_exception_fails_only_its_record(error: type[Exception]) -> None:
    def raising(_: Any) -> bool:
        raise error

    assert len(run(lambda read: read().filter(raising), "dead").read("dead")) == 3

"""The types and functions that generated programs use."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from random import Random
from typing import Any

import msgspec

from moldau.streams import Context, StreamRecord

SILENCE_MS = 4500
DICE = Random(0)  # makes functions impure; each scenario seeds it again


class Row(msgspec.Struct):
    """Every step has a group `g` and a value `v`. A tick only moves the time on."""

    g: int | None = None
    v: int | None = None
    is_tick: bool = False


class WideRow(Row):
    """`extra` is true in every record. A filter on it thus drops only the rows that got the default."""

    extra: bool = False


class RowWithDefault(Row):
    v: int | None = 7


class RenamedRow(Row):
    v: int | None = msgspec.field(default=None, name="w")


@dataclass(slots=True)
class RowWithHook:
    g: int | None = None
    v: int | None = None
    is_tick: bool = False

    def __post_init__(self) -> None:
        self.v = min(self.v or 0, 5)


class Squares:
    def create(self) -> int:
        return 0

    def add(self, state: int, value: int) -> int:
        return state + value * value % 11

    def retract(self, state: int, value: int) -> int:
        return state - value * value % 11

    def merge(self, state: int, other: int) -> int:
        return state + other

    def result(self, state: int) -> int:
        return state


def seconds(number: float) -> timedelta:
    return timedelta(seconds=number)


def as_row(row: Any) -> Row:
    return Row(row.g, row.v or 0)


def with_random_digit(row: Any) -> Row:
    return Row(row.g, (row.v or 0) * 10 + DICE.randrange(10))


def random_copies(row: Any) -> list[Row]:
    return [with_random_digit(row) for _ in range(DICE.randint(1, 3))]


def asynchronous(function: Callable[[Any], Any]) -> Callable[[Any], Any]:
    async def call(row: Any) -> Any:
        return function(row)

    return call


def keyed_by_group(record: StreamRecord[Any]) -> StreamRecord[Any]:
    record.key, record.value = record.value.g or 0, Row(record.value.g, record.value.v)
    return record


def forward(row: Any, ctx: Context[int]) -> None:
    ctx.emit(Row(ctx.key, row.v))


def running_count(_: Any, ctx: Context[int]) -> None:
    ctx.state = (ctx.state or 0) + 1
    ctx.emit(Row(ctx.key, ctx.state))


def running_sum(row: Any, ctx: Context[int]) -> None:
    ctx.state = (ctx.state or 0) + (row.v or 0)
    ctx.emit(Row(ctx.key, ctx.state))


def await_silence(_: Any, ctx: Context[int]) -> None:
    ctx.state = (ctx.state or 0) + 1
    ctx.set_timer(ctx.time + SILENCE_MS)


def report_silence(ctx: Context[int]) -> None:
    ctx.emit(Row(ctx.key, ctx.state))

"""A fold stops at an accidental None and at a deleted stream, and never mixes two histories."""

from __future__ import annotations

import asyncio
import dataclasses
import functools
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest

from moldau.core.protocol.event_records import DELETED_VERSION
from moldau.eventstore import Decider, MemoryLog, Snapshots, Store
from moldau.eventstore.errors import StreamDeleted
from moldau.eventstore.events.codec import EventCodec
from moldau.eventstore.logs.log import StoredEvent, StreamPage
from moldau.eventstore.parts import StoreParts
from moldau.eventstore.states.fold import fold_stream
from moldau.eventstore.testing import given
from tests.support.apps.accounts import Deposited

if TYPE_CHECKING:
    from numbers import Number

MaybeInt = int | None


def decide(event: Any, _: Any) -> list[Any]:
    return [event]


def undeclared(state: Any, event: Any) -> Any:
    return event.amount or None


def aliased(state: MaybeInt, event: Number) -> Any:
    return None


def unresolved(state: Any, event: Any) -> Number | None:
    return None


def in_place(state: list[Number | None], event: Any) -> None:
    pass


@pytest.mark.parametrize("evolve", [undeclared, in_place])
def test_none_is_an_error_at_any_step(evolve: Any) -> None:
    with pytest.raises(TypeError, match="evolve returned None for Deposited"):
        given(Decider(int, decide, evolve), Deposited(0), Deposited(1)).then_state(1)


def test_an_event_that_evolves_to_none_is_not_appended() -> None:
    decider = Decider[Any, int](int, decide, undeclared)

    async def main() -> None:
        async with Store("t", [Deposited], log=MemoryLog()) as store:
            with pytest.raises(TypeError, match="evolve returned None"):
                await store.handle(decider, "s", Deposited(0))
            assert await store.load(decider, "s") == (0, 0)

    asyncio.run(main())


@pytest.mark.parametrize(
    "decider",
    [
        Decider(lambda: None, decide, undeclared),
        Decider[Any, int | None](int, decide, undeclared),
        Decider(int, decide, undeclared, snapshots=Snapshots("amount", int | None)),
        Decider[Any, Any](int, decide, functools.partial(aliased)),
        Decider[Any, Any](int, decide, unresolved),
    ],
)
def test_none_is_a_state_where_it_is_initial_or_declared(decider: Any) -> None:
    given(decider).when(Deposited(0)).then_state(None)
    with pytest.raises(dataclasses.FrozenInstanceError):
        decider.evolve = undeclared


def page(version: int, amount: int, history: int) -> StreamPage:
    event = StoredEvent(
        stream="s",
        version=version,
        partition=0,
        offset=version,
        time_ms=0,
        type="deposited",
        id="",
        data=b'{"type":"deposited","amount":%d}' % amount,
    )
    return StreamPage([event], version=2, start_offset=0, end_offset=3, history=history)


def fold(*pages: StreamPage) -> Any:
    responses = iter(pages)
    log: Any = SimpleNamespace(read_streams=lambda _: asyncio.sleep(0, [next(responses)]))
    total = Decider(int, decide, lambda state, event: state + event.amount)
    return asyncio.run(fold_stream(StoreParts("t", log, EventCodec([Deposited], {})), total, "s", None)).state


def test_a_fold_starts_again_when_the_history_changes() -> None:
    assert fold(page(1, 900, 0), page(2, 1, 1), page(1, 10, 1), page(2, 1, 1)) == 11


@pytest.mark.parametrize("before", [[], [page(1, 1, 0)]])
def test_a_deleted_stream_has_no_state(before: list[StreamPage]) -> None:
    with pytest.raises(StreamDeleted):
        fold(*before, StreamPage(events=[], version=DELETED_VERSION, start_offset=0, end_offset=3))

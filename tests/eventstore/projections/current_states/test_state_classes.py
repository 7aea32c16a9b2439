"""A `StateProjection` works with states that do not survive JSON, or that reject a forgotten subject's masks."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from enum import Enum
from pathlib import Path
from typing import Annotated, Any, Literal

import msgspec
import pydantic
import pytest
from sqlalchemy import Engine

from moldau.eventstore import Decider, MemoryLog, Personal, StateProjection, Store
from moldau.eventstore.projections.current_states.row_json import RowJson
from tests.eventstore.projections.journal import Paid, in_loop, shop


class Colour(Enum):
    RED = "red"


@dataclass
class Pending:
    pass


@dataclass
class Resolved:
    agent: str


class Closed(pydantic.BaseModel, extra="forbid"):
    agent: str


class Archived(pydantic.BaseModel):
    type: Literal["archived"] = "archived"


class Tagged(msgspec.Struct, tag="tagged"):
    pass


@dataclass
class Nested:
    phase: Pending | Resolved


class Loose(pydantic.BaseModel, use_enum_values=True):
    items: Sequence[int] = []
    text: str = ""
    colour: Colour | None = None
    history: list[dict[str, Any]] = []
    _count: int = 0


def rows_of(view: StateProjection, engine: Engine) -> dict[str, Any]:
    with engine.connect() as database:
        return {row.stream: row for row in database.execute(view.table.select())}


@pytest.mark.parametrize(
    ("state", "text"),
    [
        (Pending(), '{"type":"Pending"}'),
        (Resolved("ann"), '{"type":"Resolved","agent":"ann"}'),
        (Closed(agent="ann"), '{"type":"Closed","agent":"ann"}'),
        (Archived(), '{"type":"archived"}'),
        (Tagged(), '{"type":"tagged"}'),
        (None, "null"),
    ],
)
def test_each_class_of_a_union_is_named_and_exact(state: Any, text: str) -> None:
    codec = RowJson([Pending, Resolved, Closed, Archived, Tagged])
    assert codec.encode(state) == (text, True)
    assert codec.decode(text) == state


@pytest.mark.parametrize(
    ("state", "member"),
    [
        (Loose(items=(1,)), '"items":[1]'),
        (Loose().model_copy(update={"text": Colour.RED}), '"text":"red"'),
        (Loose().model_copy(update={"colour": Colour.RED}), '"colour":"red"'),
        (Loose(history=[{"at": datetime(2030, 1, 1, tzinfo=UTC)}]), '"at":"2030-01-01T00:00:00Z"'),
        (Nested(Resolved("ann")), '"agent":"ann"'),
    ],
)
def test_a_state_that_would_change_is_written_but_not_exact(state: Any, member: str) -> None:
    text, is_exact = RowJson([type(state)]).encode(state)
    assert member in text
    assert not is_exact


@pytest.mark.slow
@in_loop
async def test_an_inexact_state_is_computed_from_its_stream(database: Engine) -> None:
    def evolve(state: Pending | Loose, event: Paid) -> Pending | Loose:
        if not event.number:
            return Pending()
        count = getattr(state, "_count", 0) + event.number
        following = Loose(text=str(count))
        following._count = count
        return following

    view = StateProjection("counts", Decider(Pending, lambda *_: [], evolve), columns=["type", "text"])
    seen = []
    async with shop(MemoryLog()) as store:
        for number in (1, 2, 0, 4, 5):
            await store.append("a", [Paid(number)])
            await view.run(store, database, once=True)
            row = rows_of(view, database)["a"]
            seen.append((row.type, row.text))
    assert seen == [("Loose", "1"), ("Loose", "3"), ("Pending", None), ("Loose", "4"), ("Loose", "9")]


class Joined(msgspec.Struct, tag="joined"):
    email: Annotated[str, Personal(mask="(forgotten)")]


class Member(pydantic.BaseModel):
    email: Annotated[str, pydantic.Field(pattern="@")] = "@"
    paid: int = 0


def validating(member: Member, event: Joined | Paid) -> Member:
    return Member(email=event.email) if isinstance(event, Joined) else copying(member, event)


def copying(member: Member, event: Joined | Paid) -> Member:
    return member.model_copy(update={"email": event.email} if isinstance(event, Joined) else {"paid": event.number})


def with_invalid_column(member: Member, event: Joined | Paid) -> Member:
    member = copying(member, event)
    return member if "@" in member.email else member.model_copy(update={"paid": 2**70})


@pytest.mark.slow
@pytest.mark.parametrize("evolve", [validating, copying])
@in_loop
async def test_a_rejected_mask_neither_keeps_the_value_nor_stops_the_view(
    database: Engine, tmp_path: Path, caplog: pytest.LogCaptureFixture, evolve: Any
) -> None:
    view = StateProjection("members", Decider(Member, lambda *_: [], evolve), columns=["email"])
    expected = {"bob": "bob@example.com"} | ({"ann": "(forgotten)"} if evolve is copying else {})
    async with Store("shop", [Joined, Paid], keys=f"sqlite:///{tmp_path}/keys.db", log=MemoryLog()) as store:

        async def emails(**options: Any) -> dict[str, str]:
            await view.run(store, database, once=True, **options)
            return {stream: row.email for stream, row in rows_of(view, database).items()}

        for name in ("ann", "bob"):
            await store.append(name, [Joined(f"{name}@example.com")])
        assert len(await emails()) == 2
        await store.forget("ann")
        assert await emails() == expected
        await store.append("ann", [Paid(1)])
        assert await emails() == expected
        assert await emails(rebuild=True) == expected
        assert ("no row for stream 'ann'" in caplog.text) == (evolve is validating)
        await store.append("eve", [Joined("invalid")])
        if evolve is validating:
            with pytest.raises(pydantic.ValidationError):
                await emails()


@pytest.mark.slow
@in_loop
async def test_a_masked_row_that_the_database_rejects_is_removed(database: Engine, tmp_path: Path) -> None:
    view = StateProjection("members", Decider(Member, lambda *_: [], with_invalid_column), columns=["paid"])
    async with Store("shop", [Joined], keys=f"sqlite:///{tmp_path}/keys.db", log=MemoryLog()) as store:
        await store.append("ann", [Joined("ann@example.com")])
        await view.run(store, database, once=True)
        assert rows_of(view, database)
        await store.forget("ann")
        await view.run(store, database, once=True)
    assert not rows_of(view, database)

"""A `StateProjection` derives its columns from the state's type, and stores values unchanged."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, date, datetime
from decimal import Decimal
from enum import Enum, IntEnum
from typing import Any, Literal, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest
from sqlalchemy import Engine, inspect

from moldau.eventstore import Decider, MemoryLog, StateProjection, StoreError
from moldau.eventstore.testing import given, stream
from tests.eventstore.projections.journal import Paid, in_loop, shop


class Status(Enum):
    OPEN = "open"


class Rank(IntEnum):
    HIGH = 10


class Ticket(msgspec.Struct, rename="camel"):
    state: Status = Status.OPEN
    rank: Rank = Rank.HIGH
    kind: Literal["bug", "idea"] = "bug"
    owner_id: UUID = UUID(int=7)
    due: datetime = datetime.fromisoformat("2030-01-01T00:30:00+02:00")
    day: date = date.max
    price: Decimal = Decimal("1.25")
    hours: float = 0
    size: int = 2**62
    note: str | None = None
    tags: tuple[str, ...] = ()

    @property
    def is_open(self) -> bool:
        return self.state is Status.OPEN


def constant(state: Any) -> Decider[Any, Any]:
    return Decider(lambda: state, lambda *_: [], lambda state, _: state)


@in_loop
async def test_each_column_is_indexed_and_can_be_queried(database: Engine) -> None:
    fields = ["rank", "kind", "owner_id", "due", "day", "price", "hours", "size", "note", "is_open"]
    columns = {field: field for field in fields} | {"status": "state"}
    view = StateProjection("tickets", constant(Ticket()), columns=columns)
    async with shop(MemoryLog()) as store:
        for _ in range(2):
            await store.append("a", [Paid(1)])
            await view.run(store, database, once=True)
    values = {name: getattr(Ticket(), field) for name, field in columns.items()}
    query = view.table.select().filter_by(**values).where(view.table.c.due < datetime(2030, 1, 1, tzinfo=UTC))
    with database.connect() as connection:
        row = connection.execute(query.where(view.table.c.state["kind"].as_string() == "bug")).mappings().one()
    assert {name: row[name] for name in columns} == values | {"status": "open"}
    assert msgspec.convert(row["state"], Ticket) == Ticket()
    assert {index["column_names"][0] for index in inspect(database).get_indexes("tickets")} == set(columns)


@pytest.mark.slow
@pytest.mark.parametrize("state", [10**30 + 1, {"zz": 1e20, "a": "\0"}])
@in_loop
async def test_the_database_does_not_change_a_state(database: Engine, state: Any) -> None:
    view = StateProjection("states", constant(state))
    async with shop(MemoryLog()) as store:
        for _ in range(2):
            await store.append("a", [Paid(1)])
            await view.run(store, database, once=True)
    with database.connect() as connection:
        assert repr(connection.execute(view.table.select()).one().state) == repr(state)


class Model(pydantic.BaseModel):
    total: int


class Typed(TypedDict):
    total: int


@dataclass
class Plain:
    total: int


@pytest.mark.slow
@pytest.mark.parametrize("kind", [Model, Typed, Plain])
def test_a_state_may_be_none(kind: Any) -> None:
    def evolve(_, event):
        return kind(total=event.number) if event.number else None

    view = StateProjection("totals", Decider[Any, kind](lambda: None, lambda *_: [], evolve), columns=["total"])
    assert given(view, stream("a", Paid(5)), stream("b", Paid(0))).rows(view.table) == [
        {"stream": "a", "version": 1, "state": {"total": 5}, "total": 5},
        {"stream": "b", "version": 1, "state": None, "total": None},
    ]


def test_a_state_without_a_json_form_stops_the_view() -> None:
    view = StateProjection("totals", constant(Plain(range(1))))
    with pytest.raises(StoreError, match=r"stream 'a'.*register_codec"):
        given(view, stream("a", Paid(5))).rows(view.table)


class Sku(str):
    __slots__ = ()


class Contact(pydantic.BaseModel, arbitrary_types_allowed=True):
    site: pydantic.HttpUrl = pydantic.HttpUrl("https://example.com/")
    seen: pydantic.AwareDatetime = datetime(2030, 1, 1, tzinfo=UTC)
    born: pydantic.PastDate = date(2000, 1, 1)
    sku: Sku = Sku("tea")
    status: str = Status.OPEN
    password: pydantic.SecretStr | None = None


def test_validating_classes_and_subclasses_can_be_columns() -> None:
    values = {"site": "https://example.com/", "seen": Contact().seen, "born": Contact().born, "status": "open"}
    view = StateProjection("contacts", constant(Contact()), columns=[*values, "sku"])
    given(view, stream("a", Paid(5))).then_rows(view.table, values | {"sku": "tea"})


@pytest.mark.parametrize(
    ("state", "options", "message"),
    [
        (Plain(1), {"columns": ["sum"]}, "no field or property 'sum'. Its fields are: total"),
        (Ticket(), {"columns": ["state"]}, "columns={'current_state': 'state'}"),
        (Ticket(), {"columns": ["tags"]}, "'tags' cannot be a column"),
        (Contact(), {"columns": ["password"]}, "'password' cannot be a column"),
        (Ticket(), {"columns": {"count": len}}, "add a property"),
        (Ticket(), {"created_by": [Paid]}, "an event class, or a union"),
        (None, {}, "the state's type is unknown"),
        (range(1), {}, "the state's type cannot be stored"),
    ],
)
def test_a_wrong_declaration_is_rejected(state: Any, options: dict[str, Any], message: str) -> None:
    with pytest.raises((TypeError, ValueError), match=message):
        StateProjection("tickets", constant(state), **options)


def test_handlers_and_further_stores_are_rejected() -> None:
    view = StateProjection("totals", constant(0))
    with pytest.raises(TypeError, match="takes no handlers"):
        view.on(Paid)

    @in_loop
    async def run() -> None:
        async with shop(MemoryLog()) as one, shop(MemoryLog()) as other:
            await view.run([one, other], "sqlite://")

    with pytest.raises(ValueError, match="exactly one store"):
        run()


class Draft(msgspec.Struct, tag=True):
    pass


class Billed(msgspec.Struct, tag=True):
    total: int


def test_a_column_is_null_for_a_class_that_lacks_its_field() -> None:
    def evolve(state: Draft | Billed, event: Paid) -> Draft | Billed:
        return Billed(event.number) if event.number else state

    view = StateProjection("totals", Decider(Draft, lambda *_: [], evolve), columns=["total"])
    given(view, stream("a", Paid(5)), stream("b", Paid(0))).then_rows(view.table, {"total": 5}, {"total": None})

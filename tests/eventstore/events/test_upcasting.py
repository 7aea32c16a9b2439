"""What an upcaster may return, and how forgetting applies to its result."""

import asyncio
from dataclasses import dataclass, field
from datetime import date
from typing import Annotated, Any
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

from moldau.eventstore import Decider, MemoryLog, Personal, Store, UnknownEvent
from moldau.eventstore.events.codec import EventCodec
from moldau.eventstore.events.deleted import Deleted
from moldau.eventstore.logs.log import StoredEvent
from tests.support.apps.accounts import Deposited


@dataclass
class Paid:
    type: str


@dataclass
class Booked:
    reference: UUID = field(default_factory=uuid4, compare=False)


class Dated(pydantic.BaseModel):
    day: date = pydantic.Field(default_factory=date.today)


class Bonus(Deposited, frozen=True):
    pass


class Named(msgspec.Struct, tag="named"):
    name: Annotated[str, Personal(mask="?")]


TYPES: dict[str, type] = {"deposited": Deposited, "paid": Paid, "booked": Booked, "dated": Dated}
OLD = StoredEvent(
    stream="acc", version=3, partition=1, offset=7, time_ms=0, type="old", id="", data=b'{"type":"old","amount":3}'
)


def upcast(function: Any) -> list[Any]:
    later = {"twice": lambda fields: [Deposited(**fields)] * 2, "back": lambda _: {"type": "old"}}
    return EventCodec(TYPES, {"old": function, **later}).decode_many([OLD])


@pytest.mark.parametrize(
    ("function", "events"),
    [
        (lambda old: {**old, "type": "deposited"}, [Deposited(3)]),
        (lambda old: Deposited(old.pop("amount")), [Deposited(3)]),
        (lambda _: {"type": "paid", "moldau.fields": {"type": "card"}}, [Paid("card")]),
        (lambda _: {"type": "dated", "day": date(2020, 1, 2)}, [Dated(day=date(2020, 1, 2))]),
        (lambda old: [Paid("cash"), {**old, "type": "twice"}], [Paid("cash"), Deposited(3), Deposited(3)]),
        (lambda _: [], []),
    ],
)
def test_events_dicts_and_lists_become_current_events(function: Any, events: list[Any]) -> None:
    assert upcast(function) == events


@pytest.mark.parametrize(
    ("function", "problem"),
    [
        (lambda _: None, r"returned None.*\[\] drops"),
        (lambda _: (Deposited(1),), "returned tuple"),
        (lambda _: [[Deposited(1)]], "returned list"),
        (lambda _: Bonus(1), "returned Bonus"),
        (lambda _: Deleted(), "returned Deleted"),
        (lambda old: old, r"like \{\*\*fields, 'type': 'deposited'\}"),
        (lambda _: {"type": "moldau.deleted"}, "does not name a type"),
        (lambda _: {"type": "deposited"}, "does not match the type 'deposited'.*amount"),
        (lambda _: {"type": "deposited", "amount": object()}, "no JSON form"),
        (lambda _: {"type": "back"}, "old -> back -> old"),
        (lambda _: Paid(uuid4().hex), r"`\$\.type` a different value"),
        (lambda _: [Booked()], "a different value"),
        (lambda _: Dated(), r"`Dated\.day` a different value"),
        (lambda _: {"type": "booked"}, r"lacks `Booked\.reference`"),
    ],
)
def test_any_other_result_is_reported_with_the_events_place(function: Any, problem: str) -> None:
    with pytest.raises(UnknownEvent, match=f"'acc', version 3 .*the upcaster of .*{problem}"):
        upcast(function)


def test_every_store_decodes_the_deletion_marker() -> None:
    marker = OLD._replace(type="moldau.deleted", data=b'{"type":"moldau.deleted","types":["a"],"first_offset":2}')
    for events in ([Deposited], [Deposited, Deleted]):
        assert EventCodec(events, {}).decode_many([marker]) == [Deleted(("a",), 2)]


@pytest.mark.parametrize("declared", [str, Annotated[str, Personal(mask="?")]])
def test_all_parts_of_a_split_event_are_forgotten(declared: Any, tmp_path: Any) -> None:
    old = msgspec.defstruct("Old", [("name", declared)], tag="old")
    split = {"old": lambda fields: [Named(fields["name"]), Deposited(1), {**fields, "type": "named"}]}
    history = Decider[Any, list[Any]](list, lambda *_: [], lambda events, event: [*events, event])
    options: dict[str, Any] = {"keys": f"sqlite:///{tmp_path}/keys.db", "log": MemoryLog()}

    async def main() -> None:
        async with (
            Store("t", [old], **options) as first,
            Store("t", [Named, Deposited], upcast=split, **options) as store,
        ):
            await first.append("s", [old("Ann")])
            for name in ("Ann", "?"):
                expected = [Named(name), Deposited(1), Named(name)]
                assert [recorded.event async for recorded in store.read("s")] == expected
                assert await store.load(history, "s") == (expected, 1)
                await store.forget("s")

    asyncio.run(main())

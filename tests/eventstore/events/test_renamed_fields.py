"""An event that lacks a known field and has an unknown one gives one warning."""

import asyncio
import json
from dataclasses import dataclass

import msgspec
import pydantic
import pytest

from moldau.eventstore import MemoryLog, Store
from moldau.eventstore.errors import UnknownEvent
from moldau.eventstore.events.codec import EventCodec
from moldau.eventstore.logs.log import StoredEvent


class Tagged(msgspec.Struct, tag="paid"):
    amount: int = 0


class Refund(msgspec.Struct, tag="refund"):
    reason: str


@dataclass
class Plain:
    amount: int = 0


class Model(pydantic.BaseModel):
    amount: int = 0


class Nested(msgspec.Struct, tag="paid", rename="camel"):
    by_day: dict[str, list[Refund | Tagged]] | None


def stored(name="paid", **fields):
    return StoredEvent(
        stream="a",
        version=1,
        partition=0,
        offset=0,
        time_ms=0,
        type=name,
        id="",
        data=json.dumps({"type": name, **fields}).encode(),
    )


@pytest.mark.parametrize("kind", [Tagged, Plain, Model])
def test_the_warning_names_both_fields_and_no_value(caplog, kind):
    codec = EventCodec({"paid": kind}, {})
    codec.sample([stored(), stored(amount=1)])
    codec.sample([stored(amount=1, note=""), stored(amount=1)])
    assert not caplog.messages
    for _ in range(2):
        codec.sample([stored(total="secret"), stored(amount=1)])
    (warning,) = caplog.messages
    assert f"lacks 'amount' of the class {kind.__name__}, and has unknown fields: 'total'." in warning
    assert "secret" not in warning


def test_nested_classes_are_checked(caplog):
    EventCodec([Nested], {}).sample([stored(byDay={"monday": [{"type": "paid", "total": 1}]})])
    (warning,) = caplog.messages
    assert "lacks 'amount' of the class Tagged, and has unknown fields: 'total'." in warning


def test_later_events_are_sampled_and_unreadable_ones_are_always_checked(caplog):
    codec = EventCodec([Tagged, Refund], {})
    for event in [stored(amount=1), stored("refund", reason="")] * 200 + [stored(total=1)] * 101:
        codec.sample([event])
    assert "'total'" in caplog.text
    with pytest.raises(UnknownEvent):
        codec.decode(stored("refund", why=""))
    assert "'why'" in caplog.text


def test_a_store_checks_what_it_reads(caplog):
    async def case(log):
        async with Store("shop", {"paid": Refund}, log=log) as old, Store("shop", [Tagged], log=log) as new:
            await old.append("a", [Refund("late")])
            return [recorded.event async for recorded in new.read("a")]

    assert asyncio.run(case(MemoryLog())) == [Tagged(0)]
    assert "lacks 'amount' of the class Tagged, and has unknown fields: 'reason'" in caplog.text

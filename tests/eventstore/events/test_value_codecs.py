"""Classes with a registered codec, in events, personal fields and states."""

import asyncio
import dataclasses
import traceback
from decimal import Decimal
from typing import Annotated, Any

import msgspec
import pydantic
import pytest

from moldau.eventstore import InvalidEvent, MemoryLog, Personal, Store, UnknownEvent
from moldau.eventstore.events.codec import EventCodec
from moldau.eventstore.events.typed_json import JsonMismatch, TypedJson
from moldau.eventstore.events.value_codecs import register_codec
from moldau.eventstore.logs.log import StoredEvent
from moldau.eventstore.states.state_cache import is_cacheable
from moldau.eventstore.states.state_codec import StateCodec, StateNotStorable


class Money:
    """Without `__eq__`."""

    def __init__(self, amount: Any) -> None:
        self.amount = Decimal(amount)


class Tip(Money):
    pass


class Sku(str):
    pass


class EarlyLine(pydantic.BaseModel, arbitrary_types_allowed=True):
    price: Money


class EarlyOrder(pydantic.BaseModel):
    lines: list[EarlyLine]


register_codec(Money, encode=lambda money: round(money.amount, 2), decode=Money, frozen=True)
register_codec(Sku, encode=str, decode=Sku)


@pytest.fixture(params=["struct", "dataclass", "model"])
def holding(request: pytest.FixtureRequest) -> Any:
    return {
        "struct": lambda declared: msgspec.defstruct("Holder", [("value", declared)], tag="e"),
        "dataclass": lambda declared: dataclasses.make_dataclass("Holder", [("value", declared)]),
        "model": lambda declared: pydantic.create_model("Holder", value=(declared, ...)),
    }[request.param]


def test_values_have_one_stored_form_in_events_and_states(holding: Any) -> None:
    kind = holding(dict[Sku, list[Money | None]])
    shared = Money("1.50")
    event = kind(value={Sku("a"): [shared, shared, None]})
    encoded, decoded = EventCodec({"e": kind}, {}).round_trip(event)
    assert encoded.data == b'{"type":"e","value":{"a":["1.50","1.50",null]}}'
    states: list[Any] = [StateCodec(kind), TypedJson(kind)]
    for copy in (decoded, *(codec.decode(codec.encode(event)) for codec in states)):
        assert [(type(sku), prices[0].amount) for sku, prices in copy.value.items()] == [(Sku, Decimal("1.50"))]


@pytest.mark.parametrize(
    ("declared", "value"), [(Money, Money("1.505")), (Money, Tip(1)), (Any, Money(1)), (Money, Money("inf"))]
)
def test_a_value_that_does_not_come_back_is_rejected(holding: Any, declared: Any, value: Any) -> None:
    kind = holding(declared)
    with pytest.raises(InvalidEvent):
        EventCodec({"e": kind}, {}).encode(kind(value=value))
    with pytest.raises(StateNotStorable):
        StateCodec(kind).encode(kind(value=value))
    with pytest.raises(JsonMismatch):
        TypedJson(kind).encode(kind(value=value))


def test_a_failing_codec_is_named_without_the_value(holding: Any) -> None:
    record = StoredEvent(
        stream="acc",
        version=1,
        partition=0,
        offset=0,
        time_ms=0,
        type="e",
        id="",
        data=b'{"type":"e","value":"planted"}',
    )
    with pytest.raises(UnknownEvent, match=r"codec of Money failed to decode a value \(InvalidOperation") as raised:
        EventCodec({"e": holding(Money)}, {}).decode_many([record])
    assert "planted" not in "".join(traceback.format_exception(raised.value))


def test_a_personal_value_is_encrypted_and_masked(holding: Any) -> None:
    kind = holding(Annotated[Money, Personal(mask=Money(0))])

    async def main() -> None:
        async with Store("t", {"e": kind}, keys="sqlite://", log=MemoryLog(1)) as store:
            await store.append("s", [kind(value=Money("12.34"))])
            assert b"12.34" not in (await store.parts.log.fetch(0, 0)).events[0].data
            for amount in ("12.34", "0.00"):
                assert [str(recorded.event.value.amount) async for recorded in store.read("s")] == [amount]
                await store.forget("s")

    asyncio.run(main())


def test_models_that_are_older_than_the_codec_use_it() -> None:
    assert (
        StateCodec(EarlyOrder).encode(EarlyOrder(lines=[EarlyLine(price=Money(1))])) == b'{"lines":[{"price":"1.00"}]}'
    )


def test_only_frozen_values_are_cached() -> None:
    assert is_cacheable((Money(1),))
    assert not is_cacheable((Sku("a"),))


class Contact:
    email: Annotated[str, Personal(mask="")]


@pytest.mark.parametrize("kind", [Decimal, EarlyLine, Personal, StoredEvent, Contact, list[int]])
def test_a_codec_that_could_not_work_is_rejected(kind: Any) -> None:
    with pytest.raises(TypeError, match="codec"):
        register_codec(kind, encode=str, decode=kind)

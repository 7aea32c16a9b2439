"""A subclass in a field of a tagged struct is rejected if readers would lose its fields, and only then."""

from dataclasses import dataclass
from decimal import Decimal
from typing import Any, Generic, TypeVar
from uuid import UUID

import msgspec
import pydantic
import pytest

from moldau.eventstore import InvalidEvent
from moldau.eventstore.events.codec import EventCodec


class Item(msgspec.Struct, frozen=True):
    sku: Any


class Gift(Item, frozen=True):
    note: str


class Sample(Item, frozen=True):
    pass


class Box(msgspec.Struct):
    item: Item


class Card(msgspec.Struct, tag=True, frozen=True):
    owner: str


class CreditCard(Card, frozen=True):
    limit: int


@dataclass
class Address:
    city: str


@dataclass
class Office(Address):
    floor: int


class User(pydantic.BaseModel):
    name: str


class Admin(User):
    level: int


T = TypeVar("T", bound=Item)


class Wrapped(msgspec.Struct, Generic[T], tag="wrapped"):
    item: T


def read_back(declared: Any, value: Any) -> Any:
    kind = msgspec.defstruct("Added", [("value", declared)], tag="added")
    return EventCodec([kind], {}).round_trip(kind(value))[1].value


@pytest.mark.parametrize(
    ("declared", "value", "lost"),
    [
        (Item, Gift("a", "planted"), "Gift.note"),
        (Box | None, Box(Gift("a", "planted")), "Gift.note"),
        (list[Item], (Item("a"), Gift("a", "planted")), "Gift.note"),
        (dict[str, Item], {"planted": Gift("a", "planted")}, "Gift.note"),
        (frozenset[Item], {Item("a"), Item("b"), Gift("c", "planted")}, "Gift.note"),
        (Address, Office("planted", 1), "Office.floor"),
        (User, Admin(name="planted", level=1), "Admin.level"),
    ],
)
def test_a_subclass_with_further_fields_is_rejected(declared: Any, value: Any, lost: str) -> None:
    with pytest.raises(InvalidEvent, match=f"`{lost}` would be lost") as raised:
        read_back(declared, value)
    assert "planted" not in str(raised.value)


def test_a_subclass_of_a_type_variables_bound_is_rejected() -> None:
    with pytest.raises(InvalidEvent, match=r"Gift\.note"):
        EventCodec([Wrapped], {}).encode(Wrapped(Gift("a", "note")))


ID: Any = UUID(int=7)


@pytest.mark.parametrize(
    ("declared", "value", "expected"),
    [
        (Item, Sample("a"), Item("a")),
        (Gift, Gift(ID, "note"), Gift(str(ID), "note")),
        (Item, {"sku": "a"}, Item("a")),
        (Item, Item(Gift("a", "note")), Item({"sku": "a", "note": "note"})),
        (list[Card | CreditCard], (Card("a"), CreditCard(ID, 1)), [Card("a"), CreditCard(str(ID), 1)]),
        (set[Card | CreditCard], [Card("a"), CreditCard(ID, 1)], {Card("a"), CreditCard(str(ID), 1)}),
    ],
)
def test_values_that_lose_no_field_are_read_back_as_declared(declared: Any, value: Any, expected: Any) -> None:
    assert read_back(declared, value) == expected


def test_a_value_that_cannot_be_compared_is_stored() -> None:
    assert read_back(tuple[Decimal, Item], (Decimal("sNaN"), Item("a")))[0].is_snan()

"""Structs, dataclasses and pydantic models as events: they read back equal, or are rejected."""

import enum
import subprocess
import sys
from dataclasses import dataclass, field
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any, Literal
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from moldau.eventstore import Forgotten, InvalidEvent, UnknownEvent
from moldau.eventstore.events.codec import EventCodec
from moldau.eventstore.events.typed_json import JsonMismatch, TypedJson
from moldau.eventstore.logs.log import StoredEvent
from tests.support.apps.accounts import Deposited, Opened


class Colour(enum.Enum):
    RED = "red"


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr
    recovery: list[pydantic.SecretBytes] = []


class Ordered(pydantic.BaseModel, strict=True, extra="forbid", frozen=True):
    order_id: UUID = pydantic.Field(validation_alias="in", serialization_alias="out")
    price: Decimal
    at: datetime
    colour: Colour
    sizes: tuple[int, ...]
    login: Login

    @pydantic.computed_field  # type: ignore[prop-decorator]
    @property
    def doubled(self) -> Decimal:
        return 2 * self.price


class Paid(pydantic.BaseModel):
    type: str


class Doubling(pydantic.BaseModel):
    amount: int

    @pydantic.field_validator("amount")
    @classmethod
    def _double(cls, amount: int) -> int:
        return 2 * amount


class Hiding(pydantic.BaseModel):
    note: str = pydantic.Field("", exclude=True)


@pydantic.dataclasses.dataclass
class Counted:
    count: int = pydantic.Field(gt=0)


@dataclass(eq=False)
class Shipped:
    type: str
    login: Login | None = None
    anything: Any = None
    parcels: list[float] = field(default_factory=list)


@dataclass(frozen=True)
class Closed:
    pass


class Plain(msgspec.Struct, forbid_unknown_fields=True, rename="camel"):
    first_name: str


class Row(msgspec.Struct, array_like=True):
    cell: int


TYPES: dict[str, type] = {
    **{kind.__name__.lower(): kind for kind in (Ordered, Paid, Doubling, Hiding, Counted, Shipped, Closed, Plain, Row)},
    "deposited": Deposited,
    "renamed": Opened,
}
LOGIN = Login.model_validate({"password": "hunter2", "recovery": [b"a", b"b"]})
ORDERED = Ordered.model_validate(
    {
        "in": UUID(int=7),
        "price": Decimal("0.10000000000000000001"),
        "at": datetime(2026, 1, 2, tzinfo=UTC),
        "colour": Colour.RED,
        "sizes": (1, 2**70),
        "login": LOGIN,
    }
)


def stored(type: str, data: bytes, metadata: bytes = b"") -> StoredEvent:
    return StoredEvent(
        stream="acc", version=3, partition=1, offset=7, time_ms=0, type=type, id="", data=data, metadata=metadata
    )


def test_all_kinds_of_classes_read_back_equal_from_one_store() -> None:
    codec = EventCodec(TYPES, {})
    events = [ORDERED, Paid(type="deposited"), Counted(1), Closed(), Plain("Ann"), Row(1), Deposited(1), Opened("Ann")]
    records = [stored(*codec.encode(event)) for event in events]
    assert codec.decode_many(records) == events
    assert [codec.decode(each._replace(type="")) for each in records] == events, "the header is optional"
    shipped = codec.decode(stored(*codec.encode(Shipped("air", LOGIN))))
    assert (shipped.type, shipped.login) == ("air", LOGIN)


@pytest.mark.parametrize(
    ("event", "data"),
    [
        (Closed(), b'{"type":"closed"}'),
        (Plain("Ann"), b'{"type":"plain","firstName":"Ann"}'),
        (Opened("Ann"), b'{"type":"renamed","owner":"Ann"}'),
        (Paid(type="card"), b'{"type":"paid","moldau.fields":{"type":"card"}}'),
        (Row(1), b'{"type":"row","moldau.fields":[1]}'),
    ],
)
def test_events_are_stored_in_their_known_json_form(event: Any, data: bytes) -> None:
    assert EventCodec(TYPES, {}).encode(event).data == data


@pytest.mark.parametrize(
    ("event", "problem"),
    [
        (Doubling(amount=1), r"\$\.amount` would be read back as a different value"),
        (Hiding(note="lost"), r"\$\.note"),
        (Shipped("air", anything=(1, 2)), r"\$\.anything"),
        (Shipped("air", anything=object()), "no JSON form"),
        (Shipped("air", parcels=[float("nan")]), r"\$\.parcels\[0\]"),
        (Paid.model_construct(type=1), r"valid string - at `\$\.type"),
    ],
)
def test_an_event_that_would_read_back_differently_is_rejected(event: Any, problem: str) -> None:
    with pytest.raises(InvalidEvent, match=problem):
        EventCodec(TYPES, {}).encode(event)


@pytest.mark.parametrize(("fold", "offset"), [(0, "+02:00"), (1, "+01:00")])
def test_a_time_in_the_repeated_hour_is_stored(fold: int, offset: str) -> None:
    time = datetime(2026, 10, 25, 2, 30, fold=fold, tzinfo=ZoneInfo("Europe/Berlin"))
    assert TypedJson[list[datetime]](list[datetime]).encode([time]) == f'["2026-10-25T02:30:00{offset}"]'.encode()


def test_other_producers_and_earlier_classes_are_read() -> None:
    class Tagged(pydantic.BaseModel):
        type: Literal["tagged"]

    codec = EventCodec({**TYPES, "tagged": Tagged}, {})
    assert codec.decode(stored("plain", b' {"firstName": "Ann", "type": "plain"}')) == Plain("Ann")
    assert codec.decode(stored("paid", b'{"type":"card"}')) == Paid(type="card")
    assert codec.decode(stored("tagged", b'{"type":"tagged"}')) == Tagged(type="tagged")
    assert codec.decode(stored(*EventCodec([Opened], {}).encode(Opened("Ann")))) == Opened("Ann")
    forgotten = stored("moldau.forgotten", b'{"type":"moldau.forgotten","subject":"a"}')
    assert codec.decode(forgotten) == EventCodec([Opened], {}).decode_many([forgotten])[0] == Forgotten("a")


def test_upcasting_and_skipping_work_by_stored_name() -> None:
    old = stored(*EventCodec(TYPES, {}).encode(Paid(type="deposited")))
    codec = EventCodec({"plain": Plain, "closed": Closed}, {"paid": lambda fields: Plain(fields["type"])})
    assert codec.decode_many([old]) == [Plain("deposited")]
    broken = stored("plain", b'{"type":"plain"}')
    with pytest.raises(UnknownEvent, match=r"does not match its type 'plain'.*firstName"):
        codec.decode(broken)
    assert codec.may_be(broken, [Plain])
    assert not codec.may_be(broken, [Closed])
    with pytest.raises(UnknownEvent, match="is of type 'paid'"):
        EventCodec([Deposited], {}).decode_many([old])


@pytest.mark.parametrize(
    ("events", "problem"),
    [
        ([Closed], "events={'its-name': Closed}"),
        ({"a": Closed, "b": Closed}, "two names"),
        ({"": Closed}, "stored name"),
    ],
)
def test_invalid_stored_names_are_rejected(events: Any, problem: str) -> None:
    with pytest.raises((TypeError, ValueError), match=problem):
        EventCodec(events, {})


def test_typed_json_takes_any_type_and_quotes_no_value() -> None:
    typed = TypedJson[Any](dict[str, tuple[Login, Colour]])
    assert typed.decode(typed.encode({"a": (LOGIN, Colour.RED)})) == {"a": (LOGIN, Colour.RED)}
    for data in (b'{"a":[{"password":""},"planted"]}', b'{"planted":[{"password":["planted"]},"red"]}'):
        with pytest.raises(JsonMismatch) as caught:
            typed.decode(data)
        assert "planted" not in str(caught.value)


@pytest.mark.slow
def test_optional_libraries_are_imported_only_when_used() -> None:
    program = """
import dataclasses, sys
from moldau.eventstore import MemoryLog, Store
Closed = dataclasses.make_dataclass("Closed", [("reason", str)])
Store("a", events={"closed": Closed}, log=MemoryLog()).parts.codec.encode(Closed("x"))
print([name for name in ("pydantic", "cryptography") if name in sys.modules])
"""
    assert subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout == "[]\n"

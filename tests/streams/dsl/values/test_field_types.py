"""Fields of every type work in expressions, groups and aggregates, also after a restart, and never change silently."""

from __future__ import annotations

import dataclasses
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from enum import Enum
from operator import attrgetter
from typing import Annotated, Any, NotRequired, TypedDict
from uuid import UUID, uuid4

import msgspec
import pydantic
import pytest

from moldau.streams import App, TaskFailed, TestDriver, col, count, last, max, min, sum
from moldau.streams.aggregation.partial.internal_formats import decode_join_record
from moldau.streams.columnar.headers import unpack_headers

PRAGUE = timezone(timedelta(hours=2))
NOON = datetime(2023, 7, 1, 12, tzinfo=UTC)


class Color(Enum):
    RED = "red"
    BLUE = "blue"


class Place(msgspec.Struct):
    city: str
    since: date


class Sale(msgspec.Struct):
    id: UUID = UUID(int=1)
    at: datetime = NOON
    price: Decimal = Decimal("1.50")
    color: Color = Color.RED
    tags: list[str] = msgspec.field(default_factory=lambda: ["a", "b"])
    place: Place = msgspec.field(default_factory=lambda: Place("Brno", date(2020, 1, 2)))
    cents: Annotated[Decimal, msgspec.Meta(extra={"scale": 2})] = Decimal("0.10")


@pytest.mark.parametrize(
    ("field", "key"),
    [
        ("id", str(UUID(int=1))),
        ("at", "2023-07-01T12:00:00Z"),
        ("price", "1.5"),
        ("color", "red"),
        ("tags", '["a","b"]'),
        ("place", '{"city":"Brno","since":"2020-01-02"}'),
        ("place.since", "2020-01-02"),
    ],
)
def test_equal_values_are_one_group(field: str, key: str) -> None:
    app = App("test")
    app.stream("in", value=Sale).group_by(field).aggregate("n", n=count()).to("out")
    driver = TestDriver(app)
    driver.send("in", Sale())
    driver.restart()
    driver.send("in", Sale(at=NOON.astimezone(PRAGUE), price=Decimal("1.500")))
    result = driver.read("out")[-1]
    assert (result.key, result.json()["n"]) == (key.encode(), 2)
    assert result.json()[field.rpartition(".")[2]] == (msgspec.json.decode(key) if key[0] in "[{" else key)
    assert (app.view("n").get(attrgetter(field)(Sale())) or {})["n"] == 2


def test_decimals_and_datetimes_are_aggregated_exactly() -> None:
    app = App("test")
    sales = app.stream("in", value=Sale, errors="skip").group_by("color")
    sales.aggregate(
        "t", total=sum("price"), cents=sum("cents"), first=min("at"), top=max("price"), end=last("price")
    ).to("out")
    driver = TestDriver(app)
    driver.send("in", Sale(price=Decimal("12345678901234567890123456789.000000001")))
    driver.restart()
    driver.put("in", Sale(price=Decimal("0.0000000001")))
    driver.put("in", Sale(price=Decimal("NaN")))
    driver.put("in", Sale(at=NOON.replace(tzinfo=None)))
    driver.send("in", Sale(price=Decimal("0.10"), at=NOON.replace(tzinfo=PRAGUE, microsecond=1)))
    assert driver.read("out")[-1].json() == {
        "color": "red",
        "total": "12345678901234567890123456789.100000001",
        "cents": "0.20",
        "first": "2023-07-01T10:00:00.000001Z",
        "top": "12345678901234567890123456789.000000001",
        "end": "0.10",
    }
    assert driver.dropped == {"broken": 3}


def test_a_decimal_sum_does_not_wrap_around() -> None:
    app = App("test")
    app.stream("in", value=Sale).group_by("color").aggregate("t", total=sum("price"))
    driver = TestDriver(app)
    for _ in range(4):
        driver.put("in", Sale(price=Decimal("9e28")))
    with pytest.raises(TaskFailed):
        driver.run()


@dataclasses.dataclass
class DataOrder:
    user: UUID
    price: Decimal


class DictOrder(TypedDict):
    user: UUID
    price: Decimal


class ModelOrder(pydantic.BaseModel):
    user: UUID
    price: Decimal


@pytest.mark.parametrize("kind", [DataOrder, DictOrder, ModelOrder, dict])
def test_each_kind_of_value_is_filtered_and_joined(kind: Any) -> None:
    app = App("test")
    orders = app.stream("in", value=kind).filter(col("price") > Decimal("1.2"))
    orders.join(app.table("places", value=Place), on="user").to("out")
    driver = TestDriver(app, partitions=2)
    driver.send("places", Place("Brno", date(2020, 1, 2)), key=str(UUID(int=1)))
    for price in ("1.10", "1.30"):
        driver.send("in", {"user": UUID(int=1), "price": price})
    expected = {"user": str(UUID(int=1)), "price": "1.30", "city": "Brno", "since": "2020-01-02"}
    assert [each.json() for each in driver.read("out")] == [expected]


class Amount(pydantic.BaseModel):
    cents: int = pydantic.Field(validation_alias="euros", serialization_alias="amountCents")

    @pydantic.field_validator("cents")
    @classmethod
    def _from_euros(cls, euros: int) -> int:
        if euros < 0:
            raise ValueError("negative")
        return euros * 100


class Payment(pydantic.BaseModel):
    user_id: str = pydantic.Field(alias="userId")
    at: pydantic.AwareDatetime
    amount: Amount


def test_a_models_validators_and_aliases_apply_once() -> None:
    app = App("test")
    payments = app.stream("in", value=Payment, timestamp="at", errors="skip").filter(col("amount.cents") > 100)
    payments.join(app.table("users", value=str), on="user_id").to("out")
    driver = TestDriver(app)
    driver.send("users", "Ann", key="a")
    for euros in (-1, 1, 2):
        driver.send("in", {"userId": "a", "at": NOON, "amount": {"euros": euros}})
    (result,) = driver.read("out")
    assert result.json() == {
        "userId": "a",
        "at": "2023-07-01T12:00:00Z",
        "amount": {"amountCents": 200},
        "value": "Ann",
    }
    assert (result.timestamp, driver.dropped) == (NOON.timestamp() * 1000, {"broken": 1})


def test_a_dicts_fields_get_their_type_from_their_use_or_fail() -> None:
    app = App("test")
    views = app.stream("in", timestamp="meta.at", errors="skip").filter((col("ms") > 2) & col("bot").is_null())
    with pytest.raises(TypeError, match=r"col\('n', int\)"):
        views.group_by("page").aggregate("bad", n=sum("n"))
    views.group_by("page").aggregate("t", n=sum(col("n", int)), known=count("user")).to("out")
    driver = TestDriver(app)
    good = {"page": "/", "ms": 2.5, "n": 1 << 55, "meta": {"at": "2023-07-01T12:00:00Z"}}
    for change in ({}, {"user": [1]}, {"ms": 2}, {"bot": 0}, {"n": 1.5}, {"n": True}, {"page": 1}, {"ms": "3"}):
        driver.put("in", good | change)
    driver.run()
    assert driver.read("out")[-1].json() == {"page": "/", "n": 1 << 56, "known": 1}
    assert driver.dropped == {"broken": 4}


@dataclasses.dataclass
class DataCart:
    orders: list[DataOrder]
    blob: bytes
    id: UUID = dataclasses.field(default_factory=uuid4)
    note: str | None = None


class DictCart(TypedDict):
    orders: list[DictOrder]
    blob: bytes
    note: NotRequired[str]


class ModelCart(pydantic.BaseModel):
    orders: list[ModelOrder] = pydantic.Field(alias="lines")
    blob: bytes
    note: str | None = None


@pytest.mark.slow
@pytest.mark.parametrize("form", ["msgpack", "avro", "protobuf", "json-schema"])
@pytest.mark.parametrize(
    ("kind", "cart"),
    [
        (DataCart, DataCart([DataOrder(UUID(int=1), Decimal("1.5"))], b"\xff")),
        (DictCart, DictCart(orders=[DictOrder(user=UUID(int=1), price=Decimal("1.5"))], blob=b"\xff", note="a")),
        (ModelCart, ModelCart(lines=[ModelOrder(user=UUID(int=1), price=Decimal("1.5"))], blob=b"\xff")),
    ],
)
def test_each_kind_of_value_is_written_and_read_in_each_format(form: str, kind: Any, cart: Any) -> None:
    app = App("test")
    app.stream("in", value=int).map(lambda _: cart, value=kind).to("carts", format=form)
    carts = app.stream("carts", value=kind, format=form)
    carts.select("orders", price=col("orders").list.get(0).field("price")).to("out", format=form)
    driver = TestDriver(app)
    driver.send("in", 1)
    assert driver.read("carts")[0].decode(kind) == cart
    assert Decimal(driver.read("out")[0].json()["price"]) == Decimal("1.5")


def test_field_types_and_headers_have_their_known_stored_bytes() -> None:
    app = App("test")
    sales = app.stream("in", value=Sale)
    sales.group_by("color", "id", "place").aggregate("t", total=sum("price"), end=max("at"))
    driver = TestDriver(app)
    driver.send("in", Sale())
    key = b"\x94\x00\xa3red\xd9$00000000-0000-0000-0000-000000000001\x82\xa4city\xa4Brno\xa5since\xaa2020-01-02"
    stored = {each.key: each.value for each in driver.read("test-t-changelog")}
    assert stored[key] == b"\x92\xab1.500000000\xd6\xffd\xa0\x15@"
    record = decode_join_record(b"\x96\x01\xc4\x01x\x02\x03\x04\xc4\x05\x02\x02a\x02b")
    assert unpack_headers(record.headers) == [("a", b"b")]

"""Python types are written with derived schemas and read back, also by other versions of the type."""

from __future__ import annotations

import enum
import json
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import Annotated, Any, Literal
from uuid import UUID, uuid4

import msgspec
import pytest
from msgspec import defstruct

from moldau.core.base.errors import ConfigError
from moldau.serialization.errors import InvalidData, RegistryUnavailable, SchemaRejected
from moldau.serialization.registry_client import RegisteredSchema, RegistryUnreachable
from moldau.serialization.schema_cache import SchemaCache, wait_for_registry
from moldau.serialization.schemas import ParsedSchema, parse
from moldau.serialization.settings import SerializerSettings
from moldau.serialization.structs.memory_registry import MemoryRegistryClient, memory_cache
from moldau.serialization.structs.registry import StructRegistry

each_format = pytest.mark.parametrize("form", ["AVRO", "PROTOBUF", "JSON"])
AT = datetime(2026, 1, 2, 3, 4, 5, 678_901, UTC)
AT_MS = 1_767_323_045_678


class Color(enum.Enum):
    RED = "red"
    GREEN = "green"


class Level(enum.IntEnum):
    LOW = 0
    HIGH = 5


class Place(msgspec.Struct, frozen=True):
    city: str = "Rome"
    zip: int | None = None


class Tree(msgspec.Struct):
    name: str
    children: list[Tree] = []


class Everything(msgspec.Struct, rename="camel", omit_defaults=True, kw_only=True):
    user_name: str
    at: datetime
    id: UUID = msgspec.field(default_factory=uuid4)
    count: int = 7
    share: float = 0.5
    known: bool = True
    data: bytes = b"\xff"
    day: date = date(2020, 2, 29)
    opens: time = time(9, 30)
    price: Decimal = Decimal("1.25")
    color: Color = Color.GREEN
    other: Color | None = None
    level: Level = Level.HIGH
    size: Literal["red", "big"] = "big"
    method: Literal["GET /", "PUT /"] = "PUT /"
    note: str | None = "none"
    home: Place = Place()
    work: Place | None = None
    tags: list[str] = []
    places: dict[str, Place] = {}
    tree: Tree | None = None


class Subject:
    """One subject, whose writers and readers each start anew, as programs do."""

    def __init__(self, form: str, text: str = "") -> None:
        self.form = form
        self.client = MemoryRegistryClient()
        if text:
            self.client.register("t-value", text, form)

    @property
    def latest(self) -> ParsedSchema:
        return parse(self.form, self.client.version("t-value").text)

    def write(self, value: Any, **settings: str) -> bytes:
        parsed = SerializerSettings.parse({"schema.registry.url": "http://memory.invalid", **settings})
        registry = StructRegistry(SchemaCache(parsed, [self.client]))
        return wait_for_registry(lambda: registry.writer("t", self.form, type(value)))(value)

    def read(self, data: bytes, kind: Any) -> Any:
        registry = StructRegistry(memory_cache(self.client))
        read = registry.reader(self.form, kind)
        wait_for_registry(lambda: registry.fetch({int.from_bytes(data[1:5])}))
        return read(data)


LATEST = {"auto.register.schemas": "false", "use.latest.version": "true"}


@each_format
def test_all_types_come_back_and_the_schema_is_the_same_at_each_start(form: str) -> None:
    zeros = Everything(
        user_name="",
        at=AT.astimezone(timezone(timedelta(hours=2))),
        count=0,
        share=0.0,
        known=False,
        data=b"",
        opens=time(0),
        price=Decimal("-0.001"),
        color=Color.RED,
        other=Color.RED,
        level=Level.LOW,
        size="red",
        method="GET /",
        note=None,
        work=Place("", 0),
        tags=["", "é"],
        places={"a": Place("Oslo")},
        tree=Tree("a", [Tree("b", [Tree("c")])]),
    )
    subject = Subject(form)
    ids = set()
    for value in (Everything(user_name="ann", at=AT), zeros):
        data = subject.write(value, **{"json.fail.invalid.schema": "true"})
        assert subject.read(data, Everything) == value
        ids.add(data[:5])
    assert len(ids) == 1
    assert "userName" in subject.latest.fields


@each_format
@pytest.mark.parametrize("value", ["é", "", 0, -(1 << 63), 1.5, True, b"\xff\0"])
def test_plain_values_round_trip(form: str, value: Any) -> None:
    subject = Subject(form)
    assert subject.read(subject.write(value), type(value)) == value


@each_format
def test_a_type_may_be_renamed_and_its_fields_inserted_removed_and_reordered(form: str) -> None:
    inner = defstruct("Inner", [("x", int)])
    renamed = defstruct("Renamed", [("x", int), ("y", int, 3)])
    first = defstruct("First", [("a", int), ("gone", str), ("inner", inner), ("kind", Literal["p"])])
    fields = [
        ("new", str, "n"),
        ("kind", Literal["o", "p"]),
        ("inner", renamed),
        ("a", int),
        ("more", int | None, None),
    ]
    second = defstruct("Second", fields, kw_only=True)
    subject = Subject(form)
    old = subject.write(first(1, "g", inner(2), "p"))
    before = subject.latest
    new = subject.write(second(new="", kind="p", inner=renamed(2, 0), a=1))
    assert subject.latest.incompatibilities(before) == []
    assert subject.read(old, second) == second(kind="p", inner=renamed(2), a=1)
    assert subject.read(new, second) == second(new="", kind="p", inner=renamed(2, 0), a=1)
    assert subject.read(old, defstruct("Promoted", [("a", float)])).a == 1.0
    with pytest.raises(InvalidData, match=r"missing required field `gone`.*schema 2"):
        subject.read(new, first)


def test_protobuf_numbers_stay_and_are_never_reused() -> None:
    subject = Subject("PROTOBUF", 'syntax = "proto3"; package shop; message Order { int32 b = 4; string c = 7; }')
    subject.write(defstruct("A", [("a", str), ("b", int)])("", 1))
    subject.write(defstruct("B", [("b", int)])(1))
    subject.write(defstruct("C", [("c", float), ("b", int)])(1.0, 1))
    assert " ".join(subject.latest.text.split()) == (
        'syntax = "proto3"; package shop; message Order { reserved 7, 8; double c = 9; int32 b = 4; }'
    )


def test_unset_protobuf_fields_get_their_defaults() -> None:
    text = """syntax = "proto3"; enum C { C_UNSPECIFIED = 0; red = 1; }
        message M { int64 n = 1; optional int64 o = 2; optional int64 p = 3; C color = 4; string id = 5; }"""
    fields = [
        ("n", int, 9),
        ("o", int, 9),
        ("p", int | None, 9),
        ("color", Color, Color.GREEN),
        ("id", UUID | None, None),
    ]
    kind = defstruct("M", fields)
    assert Subject("PROTOBUF", text).read(b"\0\0\0\0\1\0", kind) == kind(0, 9, None, Color.GREEN, None)


def _avro_time(logical: str) -> str:
    field = {"name": "at", "type": ["null", {"type": "long", "logicalType": logical}]}
    return json.dumps({"type": "record", "name": "a.R", "fields": [field]})


@pytest.mark.parametrize(
    ("form", "text"),
    [
        *(("AVRO", _avro_time(f"timestamp-{unit}")) for unit in ("millis", "micros", "nanos")),
        ("PROTOBUF", 'import "google/protobuf/timestamp.proto"; message R {optional google.protobuf.Timestamp at=1;}'),
    ],
)
@pytest.mark.parametrize("settings", [{}, LATEST])
def test_an_int_is_milliseconds_in_any_timestamp(form: str, text: str, settings: dict[str, str]) -> None:
    as_int = defstruct("I", [("at", int)])
    as_datetime = defstruct("D", [("at", datetime)])
    subject = Subject(form, text)
    data = subject.write(as_int(AT_MS), **settings)
    assert subject.read(data, as_datetime).at == AT.replace(microsecond=678_000)
    assert subject.read(data, as_int).at == AT_MS


def test_a_time_without_a_zone_or_a_unit_is_never_guessed() -> None:
    local = defstruct("R", [("at", Annotated[datetime, msgspec.Meta(tz=False)])])
    subject = Subject("AVRO")
    with pytest.raises(InvalidData, match="Expected `int`"):
        subject.read(subject.write(local(AT.replace(tzinfo=None))), defstruct("R", [("at", int)]))
    subject = Subject("AVRO")
    with pytest.raises(InvalidData, match="Expected `datetime`"):
        subject.read(subject.write(defstruct("R", [("at", int)])(1)), local)


def test_a_field_that_is_not_read_cannot_fail() -> None:
    subject = Subject("AVRO", _avro_time("timestamp-millis"))
    after_the_year_9999 = b"\0\0\0\0\1\2" + b"\xfe" + b"\xff" * 8 + b"\1"
    assert subject.read(after_the_year_9999, defstruct("R", [("other", int | None)])).other is None


def test_a_decimal_is_not_rounded() -> None:
    money = defstruct("R", [("price", Annotated[Decimal, msgspec.Meta(extra={"precision": 6, "scale": 2})])])
    subject = Subject("AVRO")
    with pytest.raises(InvalidData, match=r"price.*at most 2 decimal places"):
        subject.write(money(Decimal("0.125")))
    assert '"precision":6,"scale":2' in subject.latest.text


@pytest.mark.parametrize(
    ("form", "field", "message"),
    [
        ("AVRO", ("x", Any), r"R\.x: no Avro schema.*use\.latest\.version"),
        ("PROTOBUF", ("x", list[list[int]]), r"R\.x: no Protobuf schema"),
        ("PROTOBUF", ("x", int | str), r"R\.x: no Protobuf schema"),
        ("AVRO", ("x", int, msgspec.field(name="a-b")), "'a-b' is not a valid field name"),
    ],
)
def test_a_type_without_a_schema_is_rejected_at_once(form: str, field: Any, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        Subject(form).write(defstruct("R", [field])(1))


def test_a_type_that_cannot_be_read_is_not_the_fault_of_records() -> None:
    with pytest.raises(ConfigError, match="array_like"):
        StructRegistry(memory_cache()).reader("AVRO", defstruct("R", [("x", int)], array_like=True))


def test_an_existing_schema_must_have_all_fields() -> None:
    with pytest.raises(SchemaRejected, match="lacks these fields of Place: city, zip"):
        Subject("AVRO", _avro_time("timestamp-millis")).write(Place(), **LATEST)


def test_an_outage_is_not_an_unknown_schema() -> None:
    class Down(MemoryRegistryClient):
        def schema(self, schema_id: int, **_: Any) -> RegisteredSchema:
            raise RegistryUnreachable("down")

    with pytest.raises(RegistryUnavailable):
        StructRegistry(memory_cache(Down())).fetch({1})
    with pytest.raises(InvalidData, match="does not have schema 1"):
        Subject("AVRO").read(b"\0\0\0\0\1", Place)


def _connect_json_schema() -> str:
    def logical(kind: str, name: str, **more: Any) -> dict[str, Any]:
        return {"oneOf": [{"type": "null"}, {"type": kind, "title": f"org.apache.kafka.connect.data.{name}", **more}]}

    decimal = {"connect.parameters": {"scale": "2"}}
    properties = {
        "price": logical("string", "Decimal", **decimal),
        "prices": {"type": "array", "items": logical("string", "Decimal", **decimal)},
        "numeric": logical("number", "Decimal", **decimal),
        "share": logical("string", "Decimal", **decimal),
        "at": logical("integer", "Timestamp"),
        "at_ms": logical("integer", "Timestamp"),
        "day": {  # bundled: the reference is relative to this id
            "$id": "https://example.org/day",
            "definitions": {"day": logical("integer", "Date")},
            "anyOf": [{"$ref": "#/definitions/day"}],
        },
        "opens": logical("integer", "Time"),
        "parent": {"$ref": "#"},
    }
    return json.dumps({"type": "object", "properties": properties})


class Row(msgspec.Struct, omit_defaults=True):
    price: Decimal | None = None
    prices: list[Decimal | None] = []
    numeric: Decimal | None = None
    share: float = 0.0
    at: datetime | None = None
    at_ms: int = 0
    day: date | None = None
    opens: time | None = None
    parent: Row | None = None


def test_the_json_of_connects_logical_types_is_read_and_written() -> None:
    subject = Subject("JSON", _connect_json_schema())
    long = Decimal("9" * 28 + ".01")
    before_1970 = datetime(1969, 12, 31, 23, 59, 59, 999_000, UTC)
    parent = Row(Decimal("-0.01"))
    row = Row(
        price=Decimal("-26588.24"),
        prices=[None, Decimal("1.00")],
        numeric=long,
        share=0.5,
        at=before_1970,
        at_ms=7,
        day=date(1969, 12, 30),
        opens=time(0, 0, 1),
    )
    row.parent = parent
    data = subject.write(row, **LATEST)
    assert json.loads(data[5:], parse_float=Decimal) == {
        "price": "1234",  # Base64 that looks like a number
        "prices": [None, "ZA=="],
        "numeric": long,
        "share": "Mg==",
        "at": -1,
        "at_ms": 7,
        "day": -2,
        "opens": 1000,
        "parent": {"price": "/w=="},
    }
    assert subject.read(data, Row) == row
    for rounded in (Row(Decimal("0.001")), Row(at=AT), Row(opens=AT.time())):
        with pytest.raises(InvalidData, match="is not a"):
            subject.write(rounded, **LATEST)
    for damaged in (b'{"price": "1.5"}', b'{"day": 99999999}', b'{"opens": 86400000}'):
        with pytest.raises(InvalidData):
            subject.read(data[:5] + damaged, Row)

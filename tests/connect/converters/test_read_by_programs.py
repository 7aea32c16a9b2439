"""A stream program reads what capture writes with each converter, and the SQL sink stores its results."""

from __future__ import annotations

import dataclasses
import sqlite3
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any
from uuid import UUID

import msgspec
import pydantic
import pytest

from moldau.connect.cdc import schemas
from moldau.connect.connector import BadRecords
from moldau.connect.records import Schema, SourceRecord
from moldau.serialization.schema_cache import SchemaCache
from moldau.serialization.settings import SerializerSettings
from moldau.streams import App, TaskFailed, count, testing
from tests.connect.converters.captured import CONFLUENT, CONVERTERS, DEBEZIUM, UNWRAP, converters, encoded, write
from tests.connect.converters.test_type_headers import PRICE, changes, of_debezium
from tests.connect.matrices import prove_off_diagonal

FORMATS = {"AvroConverter": "avro", "ProtobufConverter": "protobuf", "JsonSchemaConverter": "json-schema"}
FORMATS["MessagePackConverter"] = "msgpack"
DAY = date(2026, 3, 1)
MOMENT = datetime(2026, 3, 1, 8, 30, 0, 5, UTC)
COLUMNS = {
    "day": (schemas.DATE, 20513),
    "at": (schemas.MICRO_TIMESTAMP, 1772353800000005),
    "zoned": (schemas.ZONED_TIMESTAMP, "2026-03-01T08:30:00.000005Z"),
    "opens": (schemas.MICRO_TIME, 3_600_000_000),
    "lasts": (schemas.MICRO_DURATION, 1_000_000),
    "price": (PRICE, Decimal("1.50")),
    "ratio": (schemas.VARIABLE_DECIMAL, {"scale": 3, "value": b"\x7f"}),
    "days": (Schema("array", True, items=schemas.optional(schemas.DATE)), [20513, None]),
    "blob": (schemas.BYTES, b"\xff\0"),
    "tags": (schemas.JSON, '{"a": 1}'),
    "stock": (schemas.optional(schemas.INT32), None),
    "limit": (Schema("double", True), float("inf")),
    "paid": (Schema("timestamp"), MOMENT.replace(microsecond=0)),
    "unused": (schemas.DATE, 2**31 - 1),
}


class Row(msgspec.Struct):
    day: date
    at: datetime
    zoned: datetime
    opens: time
    lasts: timedelta
    price: Decimal
    ratio: Decimal
    days: list[date | None]
    blob: bytes
    tags: dict[str, int]
    stock: int | None
    limit: float
    paid: datetime


ROW = Row(
    DAY,
    at=MOMENT,
    zoned=MOMENT,
    opens=time(1),
    lasts=timedelta(seconds=1),
    price=Decimal("1.5"),
    ratio=Decimal("0.127"),
    days=[DAY, None],
    blob=b"\xff\0",
    tags={"a": 1},
    stock=None,
    limit=float("inf"),
    paid=MOMENT.replace(microsecond=0),
)


@pytest.fixture(autouse=True)
def shared_registry(registry: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    with closing(SchemaCache(SerializerSettings((registry,)))) as cache:
        monkeypatch.setattr(testing, "memory_cache", lambda: cache)
        yield


def results(records: Any, value: Any, converter: str = "", changes: str | None = "debezium") -> list[Any]:
    app = App("a")
    app.table("t", value=value, format=FORMATS.get(converter, "json"), changes=changes).to("out")
    driver = testing.TestDriver(app)
    for record in records:
        driver.send("t", record.value, key=record.key, headers=record.headers)
    return driver.read("out")


@pytest.mark.slow
@pytest.mark.parametrize(("converter", "transforms"), prove_off_diagonal(CONVERTERS, [UNWRAP, {}]))
def test_types_keys_and_deletes_arrive(converter: str, transforms: dict[str, str], registry: str) -> None:
    events = changes(COLUMNS, ("id", "day", "price"), deletes=True)
    inserted, deleted = results(encoded(events, converters(converter, registry) | transforms), Row, converter)
    assert msgspec.json.decode(inserted.value, type=Row, strict=False) == ROW
    assert inserted.key == deleted.key == b'[7,"2026-03-01","1.5"]'
    assert deleted.value is None
    assert not inserted.headers


@dataclasses.dataclass
class Sale:
    day: date
    price: Decimal


class SaleModel(pydantic.BaseModel):
    day: date
    price: Decimal


SALE = {name: COLUMNS[name] for name in ("day", "price")}


@pytest.mark.parametrize(
    ("converter", "value"), [("JsonConverter", dict), ("AvroConverter", Sale), ("JsonSchemaConverter", SaleModel)]
)
def test_debeziums_records_need_only_their_schemas(converter: str, value: Any, registry: str) -> None:
    [result] = results(of_debezium(changes(SALE), converters(converter, registry)), value, converter)
    assert (result.key, result.json()["day"], result.json()["price"]) == (b"7", "2026-03-01", "1.50")


@pytest.mark.parametrize(("field", "kind"), [("day", date), ("price", Decimal)])
def test_a_value_without_its_unit_is_rejected(field: str, kind: type) -> None:
    with pytest.raises(TaskFailed, match=f"column {field}: the (unit|scale) of .* is unknown"):
        results(of_debezium(changes(SALE), converters("plain JSON")), msgspec.defstruct("Row", [(field, kind)]))


@pytest.mark.parametrize(
    ("column", "kind", "reason"),
    [
        (COLUMNS["at"], int, "a number has no unit"),
        (COLUMNS["unused"], date, "outside the years"),
        ((schemas.NANO_TIMESTAMP, 1), datetime, "has nanoseconds"),
        ((schemas.MICRO_TIME, -1), time, "not a time of day"),
    ],
)
def test_a_value_that_its_field_cannot_hold_is_rejected(column: Any, kind: type, reason: str) -> None:
    with pytest.raises(TaskFailed, match=reason):
        results(encoded(changes({"c": column}), {}), msgspec.defstruct("Row", [("c", kind)]))


@pytest.mark.parametrize(
    ("column", "text", "kind", "expected"),
    [
        ((schemas.INT32, 1), None, bool, True),
        ((Schema("string"), '{"a":1}'), None, dict, {"a": 1}),
        ((schemas.BYTES, b"abc"), None, str, "abc"),
        ((schemas.BYTES, bytes(16)), None, UUID, UUID(int=0)),
        ((schemas.DATE, 2146033979), None, str, "infinity"),
        ((schemas.MICRO_TIMESTAMP, 2**63 - 1), None, str, "infinity"),
        ((PRICE, Decimal("5.00")), None, int, 5),
        ((Schema("bytes", name="io.debezium.data.Bits"), b"\1\2"), None, int, 513),
        ((Schema("string", name="io.debezium.data.EnumSet"), "a,b"), None, list[str], ["a", "b"]),
        (COLUMNS["lasts"], "P7DT-1H-0.5S", timedelta, timedelta(7, -3600.5)),
        (COLUMNS["day"], "0001-01-01", date, date.min),
        (COLUMNS["stock"], str(2**64 - 1), int, 2**64 - 1),
        (COLUMNS["stock"], "{{1},{NULL}}", list[list[int | None]], [[1], [None]]),
        (COLUMNS["stock"], r'{{a,"NULL","{\","}}', list[list[str]], [["a", "NULL", '{",']]),
    ],
)
def test_a_column_fits_its_natural_type(column: Any, text: str | None, kind: Any, expected: Any) -> None:
    [record] = encoded(changes({"c": column}), {})
    row = msgspec.defstruct("Row", [("c", kind)])
    texts = [("moldau.texts", msgspec.json.encode({"c": ["", text]}))] if text else []
    record = msgspec.structs.replace(record, headers=[*record.headers, *texts])
    assert results([record], row)[0].decode(row) == row(expected)


class WithAliases(pydantic.BaseModel, populate_by_name=True):
    day: date | None = pydantic.Field(None, validation_alias="saleDay")
    cost: Decimal | None = pydantic.Field(None, validation_alias=pydantic.AliasChoices("amount", "price"))


class WithValidator(pydantic.BaseModel):
    day: date
    cost: Decimal | None

    @pydantic.model_validator(mode="before")
    @classmethod
    def take_price(cls, row: Any) -> Any:
        return row | {"cost": row.get("price")}


@pytest.mark.parametrize("model", [WithAliases, WithValidator])
def test_a_model_gets_the_columns_that_it_reads_under_other_names(model: type) -> None:
    assert results(encoded(changes(SALE), {}), model)[0].json() == {"day": "2026-03-01", "cost": "1.50"}


def test_flattened_avro_has_dates_without_the_option(registry: str) -> None:
    records = encoded(changes(SALE), converters("AvroConverter", registry) | UNWRAP)
    assert results(records, Sale, "AvroConverter", None)[0].decode(Sale) == Sale(DAY, Decimal("1.5"))


@pytest.mark.slow
def test_a_flattened_delete_removes_its_row_without_the_option() -> None:
    read = results(encoded(changes({}, deletes=True), UNWRAP), dict, changes=None)
    assert [(record.key, record.value) for record in read] == [(b'{"id":7}', b'{"id":7}'), (b'{"id":7}', None)]


class Visit(msgspec.Struct):
    town: str
    floor: int
    day: date


@pytest.mark.parametrize(
    ("by", "sink"), prove_off_diagonal([["town"], ["floor"], ["town", "floor", "day"]], [CONFLUENT, DEBEZIUM])
)
def test_the_sql_sink_stores_a_table(sink: dict[str, str], by: list[str], tmp_path: Path) -> None:
    app = App("a")
    app.table("visits", value=Visit).group_by(*by).aggregate("counts", n=count()).to("out")
    driver = testing.TestDriver(app)
    driver.send("visits", Visit("Brno", 1, DAY), key="a")
    driver.send("visits", Visit("007", 2, DAY), key="a")
    records = [SourceRecord("t", record.value, record.key) for record in driver.read("out")]
    key_fields = {"pk.fields" if sink is CONFLUENT else "primary.key.fields": ",".join(by)}
    write(records, sink | key_fields, f"jdbc:sqlite:{tmp_path / 'a.db'}", "counts")
    expected = {"town": "007", "floor": "2", "day": "2026-03-01"}
    with closing(sqlite3.connect(tmp_path / "a.db")) as database:
        [(*key, n)] = database.execute(f"SELECT {','.join(by)}, n FROM counts")
    assert (list(map(str, key)), n) == ([expected[name] for name in by], 1)


@pytest.mark.parametrize("names", ["b,a", "a,b,c"])
def test_the_sql_sink_rejects_key_columns_that_do_not_fit_the_parts(names: str, tmp_path: Path) -> None:
    records = [SourceRecord("t", b'{"a":1,"b":2}', b"[1,2]")]
    with pytest.raises(BadRecords, match="use a new topic and table"):
        write(records, CONFLUENT | {"pk.fields": names}, f"jdbc:sqlite:{tmp_path / 'a.db'}", "counts")


@pytest.mark.parametrize(("column", "warns"), [("country", True), ("id", False)])
def test_the_sql_sink_warns_if_a_whole_key_replaces_one_of_its_parts(
    column: str, warns: bool, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    records = [SourceRecord("t", b'{"country":"AT","customer":3}', b'["AT",3]')]
    write(records, CONFLUENT | {"pk.fields": column}, f"jdbc:sqlite:{tmp_path / 'a.db'}", "counts")
    assert ("gets whole keys" in caplog.text) == warns


@pytest.mark.parametrize("column_type", ["real", "numeric"])
def test_the_sql_sink_keeps_the_order_of_two_spellings_of_a_key(column_type: str, tmp_path: Path) -> None:
    rows = [(b'{"n":1}', b"21"), (None, b"21"), (b'{"n":2}', b"21.0")]
    with closing(sqlite3.connect(tmp_path / "a.db")) as database:
        database.execute(f"CREATE TABLE counts (rate {column_type} PRIMARY KEY, n integer)")
        records = [SourceRecord("t", value, key) for value, key in rows]
        write(records, CONFLUENT | {"pk.fields": "rate"}, f"jdbc:sqlite:{tmp_path / 'a.db'}", "counts")
        assert list(database.execute("SELECT * FROM counts")) == [(21, 2)]


def test_the_sql_sink_deletes_a_retracted_window(tmp_path: Path) -> None:
    records = [
        SourceRecord("t", b'{"n":1}', b'["a",%d]' % start, headers=headers)
        for start, headers in [(20, ()), (20, (("moldau.retraction", b""),)), (10, ())]
    ]
    write(records, CONFLUENT | {"pk.fields": "name,window_start"}, f"jdbc:sqlite:{tmp_path / 'a.db'}", "counts")
    with closing(sqlite3.connect(tmp_path / "a.db")) as database:
        assert list(database.execute("SELECT window_start FROM counts")) == [(10,)]


def test_the_sql_sink_warns_of_a_retraction_that_it_keeps(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    records = [SourceRecord("t", b'{"n":1}', b"a", headers=(("moldau.retraction", b""),))]
    write(records, CONFLUENT | {"pk.fields": "name"}, f"jdbc:sqlite:{tmp_path / 'a.db'}", "counts")
    assert "may keep outdated results" in caplog.text

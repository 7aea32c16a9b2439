"""The columns that are read from dataclasses, dicts and text fields equal those of whole decoded values."""

import json
from dataclasses import dataclass, field
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from random import Random
from typing import Annotated, Literal
from uuid import UUID

import msgspec
import polars as pl
import pytest

from moldau.streams import App, TestDriver, col, count, header, sum, tumbling
from moldau.streams.columnar.columns import field_column
from moldau.streams.columnar.json_cells import ROWS_MIN
from moldau.streams.columnar.projections import text_columns
from moldau.streams.columnar.projections.value_projection import DictProjection, projection_of
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.row_metadata import needs_headers
from moldau.streams.dsl.values.field_types import decimal_type
from tests.streams.columnar.test_projection import spans
from tests.support.scale import seed_range

pytestmark = pytest.mark.slow


class Exact(msgspec.Struct):
    price: Annotated[Decimal, msgspec.Meta(extra={"scale": 2})]
    day: date | None
    id: UUID
    name: str = "unknown"


@dataclass
class Data:
    price: Decimal | None = None
    size: int = 3
    name: str = field(default_factory=lambda: "new")
    day: date = date(2020, 1, 1)


class Name(Enum):
    A = "a"


class Inner(msgspec.Struct):
    x: int
    data: Data | None = None


class Outer(msgspec.Struct):
    name: Name | None
    inner: Inner | None = msgspec.field(default_factory=lambda: Inner(9))
    tags: list[Literal["a"]] = []


# The first JSON text of each field is the usual one.
TEXTS = {
    "price": ['"1.50"', "1.5", "7", '"-0.0"', '"007"', '"1.005"', '"1e2"', '"NaN"', '"."', '"1\\n"', f'"{"9" * 37}"'],
    "day": ['"2024-02-29"', '"2023-02-29"', '"0999-01-01"', '"2024-2-9"'],
    "id": ['"6f9619ff-8b86-d011-b42d-00c04fc964ff"', '"6F9619FF8B86D011B42D00C04FC964FF"'],
    "name": ['"a"', '"\\u00e9\\""', '"é"'],
    "size": ["5", "-5", "5.0", "0.1", str((1 << 53) + 1), str(1 << 63)],
    "inner": [
        '{"x":1,"data":{"name":"n","day":"2024-01-01","size":2,"price":"1.5"}}',
        '{"x":-2}',
        '{"x":"1"}',
        '{"x":1,"data":{"name":"n","day":1}}',
        "{}",
    ],
    "tags": ['["a"]', "[]", '["b"]'],
    "known": ["true", "false"],
}
ANY_FIELD = ["null", '""', "1", "true", "[1]", None]


def random_object(dice):
    texts = {name: dice.choice(own + ANY_FIELD) if dice.random() < 0.25 else own[0] for name, own in TEXTS.items()}
    return ("{" + ",".join(f'"{name}":{text}' for name, text in texts.items() if text) + "}").encode()


@pytest.mark.parametrize("seed", seed_range("value_projection_seeds", test=1, prove=50))
@pytest.mark.parametrize(
    ("value", "columns"),
    [
        (Exact, ["price", "day", "id", "name"]),
        (Exact, ["name"]),
        (Data, ["price", "size", "name", "day"]),
        (Outer, ["name", "inner.x", "inner.data.size", "inner.data.price"]),
        (Outer, ["name"]),
        (dict, ["name", col("size", int), col("known", bool)]),
        (dict, [col("size", float)]),
    ],
)
def test_projected_columns_equal_the_decoded_fields(value, columns, seed):
    source = App("test").stream("in", value=value)
    source.group_by(**{f"key_{at}": column for at, column in enumerate(columns)}).aggregate("groups", n=count())
    root = source._step
    dice = Random(seed)
    projected = 0
    for _ in range(300):
        line = random_object(dice)
        if read := projection_of(root).read(spans(line)):
            rows = ValueSerde(root.value, is_external=True).decode([line])
            projected += 1
            assert len(read) == len(columns)
            for name, column in read.items():
                assert column.equals(field_column(name, rows, root.value), check_dtypes=True, check_names=True), line
    assert 100 < projected < 300


class Timed(msgspec.Struct):
    name: str
    at: datetime


def random_time(dice):
    """Return a time in a notation that the kernel knows, sometimes with one character changed or removed."""
    fraction = dice.choice(["", ".5", ".123456", ".1234564", ".9999995", ".123456789"])
    text = f"2024-12-31{dice.choice('T ')}23:59:59{fraction}{dice.choice(['Z', '+01:00', '-00:30', ''])}"
    if dice.random() < 0.5:
        return text, True
    at = dice.randrange(len(text))
    return text[:at] + dice.choice(["", *"069:-+. Zx"]) + text[at + 1 :], False


@pytest.mark.parametrize("seed", seed_range("value_projection_seeds", test=1, prove=50))
@pytest.mark.parametrize("column", ["at", "name"])
def test_the_usual_notations_of_times_are_read_by_column(column, seed, monkeypatch):
    monkeypatch.setattr("moldau.streams.columnar.projections.projection._LONGEST_PAUSE", 0)
    source = App("test").stream("in", value=Timed)
    source.group_by(column).aggregate("groups", n=count())
    value = source._step.value
    projection = projection_of(source._step)
    dice = Random(seed)
    for _ in range(1000):
        text, is_usual = random_time(dice)
        line = json.dumps({"name": "a", "at": text}).encode()
        if read := projection.read(spans(line)):
            assert read[column].equals(field_column(column, ValueSerde(value).decode([line]), value)), text
        elif is_usual:  # An expression fails for a time without a zone, which only the full decode reports.
            assert (column, datetime.fromisoformat(text).tzinfo) == ("at", None)


@pytest.mark.parametrize("seed", seed_range("value_projection_seeds", test=1, prove=50))
@pytest.mark.parametrize("scale", [0, 2, 9, 20])
def test_the_kernel_parses_decimals_as_polars_does(scale, seed, monkeypatch):
    dice = Random(seed)
    parsed = 0
    for _ in range(300):
        whole = "".join(dice.choices("0199", k=dice.choice([0, 1, 1, 3, 9, 10, 16, 17, 18, 19, 25])))
        fraction = dice.choice(["", "", "", ".", ".0", ".25", ".125", ".999999999", ".1.2", "e1", "-"])
        texts = pl.Series("price", ["7", None, dice.choice(["", "", "-", "+"]) + whole + fraction])
        expected = text_columns.from_text(texts, decimal_type(scale))
        with monkeypatch.context() as patched:
            patched.setattr(text_columns, "ROWS_MIN", 1)
            column = text_columns._short_decimals(texts, scale)
        if column is not None:
            parsed += 1
            assert column.equals(expected, check_dtypes=True, check_names=True), texts[-1]
    assert parsed > 20 or scale > 18


def test_repeating_a_fields_type_decodes_no_objects(monkeypatch):
    app = App("test")
    app.stream("in", value=Data).group_by("name").aggregate("sums", total=sum(col("size", int))).to("out")
    driver = TestDriver(app)
    for _ in range(ROWS_MIN):
        driver.put("in", Data())
    for method in "decode", "decode_batch":
        monkeypatch.delattr(ValueSerde, method)
    driver.run()
    assert driver.read("out")[-1].json() == {"name": "new", "total": 3 * ROWS_MIN}


def windowed_sums():
    app = App("test")
    sales = app.stream("in", timestamp="at").group_by("shop").window(tumbling(timedelta(seconds=1)))
    sales.aggregate("sums", total=sum(col("amount", int)), typo=sum(col("amuont_paid", int))).to("out")
    driver = TestDriver(app)
    for at in range(ROWS_MIN):
        driver.put("in", json.dumps({"at": 10 * at, "shop": "ab"[at % 2], "amount": at, "amount_paid": 1}).encode())
    driver.run()
    return [record.value for record in driver.read("out")]


@pytest.mark.old_defaults
def test_dicts_give_the_same_windows_and_still_get_the_warning_of_a_typo(monkeypatch, caplog):
    read = DictProjection.read
    results = []
    monkeypatch.setattr(DictProjection, "read", lambda *given: results.append(read(*given)) or results[-1])
    projected = windowed_sums()
    assert projected
    assert results[0] is not None
    assert "Did you mean 'amount_paid'?" in caplog.text
    monkeypatch.setattr(DictProjection, "read", lambda *_: None)
    assert windowed_sums() == projected


@pytest.mark.parametrize(
    ("steps", "is_needed"),
    [
        (lambda rows: rows.filter(col("size") > 1).map(lambda row: row, value=Data).group_by("name"), False),
        (lambda rows: rows.filter(header("by") == "web").group_by("name"), True),
        (lambda rows: rows.select(by=header("by")).group_by("by"), True),
        (lambda rows: rows.group_by(by=header("by")), True),
        (lambda rows: [rows.to("copy"), rows.group_by("name")][1], True),
    ],
)
def test_headers_are_decoded_only_for_steps_that_use_them(steps, is_needed):
    source = App("test").stream("in", value=Data)
    steps(source).aggregate("groups", n=count()).to("out")
    assert needs_headers(source._step) == is_needed

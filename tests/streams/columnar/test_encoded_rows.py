"""Encoded rows give the same columns, JSON and errors as the objects that they decode to."""

import random
from collections import Counter
from dataclasses import dataclass, field
from datetime import date, datetime
from decimal import Decimal
from enum import Enum
from typing import Annotated, Any, Literal
from unittest import mock
from uuid import UUID

import msgspec
import polars as pl
import pydantic
import pytest

from moldau.streams import App, StateMismatch, col
from moldau.streams.columnar.batch import ORIGIN, ROW, ColumnBatch, LazyValues
from moldau.streams.columnar.binary import binary
from moldau.streams.columnar.encoded_rows import EncodedRows, joined_values
from moldau.streams.columnar.json_cells import ROWS_MIN
from moldau.streams.columnar.json_encoder import json_column
from moldau.streams.columnar.serde import ValueSerde
from moldau.streams.dsl.stateless import SelectNode
from moldau.streams.dsl.values.schema import ValueType, combined_type, value_type
from moldau.streams.engine.transforms import Evaluator
from moldau.streams.execution.error_handling import DroppedRecords
from tests.support.scale import seed_range

pytestmark = pytest.mark.slow  # it compiles kernels


class Status(Enum):
    NEW = "new"
    PAID = "paid"


class Order(msgspec.Struct, rename="camel"):
    order_id: UUID
    items: int | None
    weight: float
    note: str | None
    is_gift: bool
    price: Annotated[Decimal, msgspec.Meta(extra={"scale": 2})] | None
    rate: Decimal
    day: date | None
    at: datetime | None
    status: Status
    size: Literal["s", "l"] = "s"


ORDER = value_type(Order)
USUAL: dict[str, list[Any]] = {
    "orderId": [str(UUID(int=7)), str(UUID(int=0xABC << 99))],
    "items": [None, 0, -5, 1 << 62],
    "weight": [1, -0.0, 2.5, 1e-7, 0.00001],
    "note": [None, "", 'a\n"\\/\0\x7f\u2028é😀'],
    "isGift": [True, False],
    "price": [None, "0", "-0.00", "1.5", "1.50", "-12345678901234567890.01"],
    "rate": ["0.000001", "0.000000", "100", "3.141592653"],
    "day": [None, "0001-01-01", "2024-02-29", "9999-12-31"],
    "at": [None, "1969-12-31T23:59:59.5Z", "2024-01-01T00:00:00.000000+00:00", "9999-12-31T23:59:59-05:30"],
    "status": ["new", "paid"],
    "size": ["s", "l"],
}
UNUSUAL: dict[str, list[Any]] = {
    "orderId": ["ABCDEF00" * 4, "none"],
    "items": [1 << 63, "1", 1.5],
    "weight": ["NaN", 1e16, None],
    "price": [1.5, "1.505", "1.500", "01.5", "1E+3", "NaN", "9" * 36, "9" * 37, "", ".5"],
    "rate": ["0.0000001", "0.0000000", "0E-9"],
    "day": ["2023-02-29", "0000-01-01"],
    "at": ["2024-01-01T00:00:00", "2024-01-01 00:00:00.1234567z", "2024-01-01"],
    "status": ["lost"],
    "size": ["xl"],
}


def orders(rng: random.Random, **changed: Any) -> list[bytes | None]:
    rows = [{name: rng.choice(cells) for name, cells in USUAL.items()} | changed for _ in range(16)]
    return list(rng.choices(list(map(msgspec.json.encode, rows)), k=ROWS_MIN + 1))


def batch_of(value: ValueType, values: LazyValues | list[Any]) -> ColumnBatch:
    """Return a batch without the first value, as after a filter."""
    rows = pl.Series(range(1, ROWS_MIN + 1), dtype=pl.UInt32)
    return ColumnBatch(pl.DataFrame({ROW: rows, ORIGIN: rows}), value, values)


def outcome(batch: ColumnBatch, name: str) -> Any:
    try:
        column = batch.with_fields([name])[name]
    except (ValueError, OverflowError, StateMismatch) as error:
        return repr(error)
    return column.dtype, repr(column.to_physical().to_list())


def expected(value: ValueType, values: LazyValues, name: str) -> Any:
    """Return the outcome of converting each object on its own."""
    with mock.patch("moldau.streams.columnar.columns.ROWS_MIN", 1 << 30):
        return outcome(batch_of(value, LazyValues(values.decode, values.size)), name)


def encoded(batch: ColumnBatch) -> list[bytes]:
    return list(map(ValueSerde(batch.value).encode, batch.selected()))


@pytest.mark.parametrize("seed", seed_range("encoded rows", test=2, prove=200))
def test_joined_and_selected_rows_need_no_objects(seed: int) -> None:
    rng = random.Random(seed)
    reader = EncodedRows("orders", ORDER)
    result, combine = combined_type(ORDER, ORDER, "other_", right_optional=True)
    left = reader.lazy(binary(orders(rng)))
    right = reader.lazy(binary([rng.choice([row, None]) for row in orders(rng)]))
    values = joined_values(left, right, (ORDER, ORDER), result, combine)
    stream = App("test").stream("in", value=result.type)
    step = stream.select(*rng.sample(list(result.schema), 9), cost=col("price") * 3, twice=col("rate") * 2)._step
    assert isinstance(step.what, SelectNode)
    with mock.patch.object(reader, "decode", side_effect=AssertionError):
        columns = {name: outcome(batch_of(result, values), name) for name in result.schema}
        batches = [batch_of(result, values), Evaluator().selected(step.what, step.value, batch_of(result, values))]
        texts = list(map(json_column, batches))
    assert columns == {name: expected(result, values, name) for name in result.schema}
    assert columns == {name: outcome(batch_of(result, values()), name) for name in result.schema}
    assert [column.to_list() for column in texts if column is not None] == list(map(encoded, batches))


@pytest.mark.parametrize(("name", "cell"), [(name, cell) for name, cells in UNUSUAL.items() for cell in cells])
def test_an_unusual_cell_has_the_outcome_of_its_object(name: str, cell: Any) -> None:
    values = EncodedRows("orders", ORDER).lazy(binary(orders(random.Random(0), **{name: cell})))
    (attribute,) = (declared.name for declared in ORDER.fields if declared.encode_name == name)
    assert outcome(batch_of(ORDER, values), attribute) == expected(ORDER, values, attribute)
    texts = json_column(batch_of(ORDER, values))
    assert texts is None or texts.to_list() == encoded(batch_of(ORDER, values))


@dataclass
class Doubled:
    n: int

    def __post_init__(self) -> None:
        self.n *= 2


class Aliased(pydantic.BaseModel):
    n: int = pydantic.Field(validation_alias="m")


@dataclass
class Defaulted:
    n: int = 2


@dataclass
class WithFactory:
    n: int = field(default_factory=lambda: 2)


@pytest.mark.parametrize(
    ("kind", "row"),
    [(WithFactory, b'{"m":1}'), (Doubled, b'{"n":1}'), (Aliased, b'{"n":1,"m":2}'), (Defaulted, b'{"m":1}')],
)
def test_hooks_aliases_and_defaults_apply(kind: type, row: bytes) -> None:
    value = value_type(kind)
    batch = batch_of(value, EncodedRows("rows", value, is_external=True).lazy(binary([row] * (ROWS_MIN + 1))))
    assert batch.original_json() is None
    assert set(batch.with_fields(["n"])["n"]) == {2}


def test_complete_rows_are_passed_on_as_they_are_and_decoded_once() -> None:
    rows = orders(random.Random(0))
    values = EncodedRows("orders", ORDER).lazy(binary(rows))
    original = batch_of(ORDER, values).original_json()
    assert original is not None
    assert original.to_list() == rows[1:]
    assert values.decode([3])[0] is values()[3]


def test_canonical_rows_do_not_depend_on_the_batch_size() -> None:
    reader = EncodedRows("orders", ORDER)
    rows = pl.Series(orders(random.Random(0), undeclared=1))
    assert list(reader.canonical(rows)) == [*reader.canonical(rows[:9]), *reader.canonical(rows[9:])]


def test_a_stored_row_of_another_type_is_not_a_failed_record() -> None:
    batch = batch_of(ORDER, EncodedRows("orders", ORDER).lazy(binary(orders(random.Random(0), items="many"))))
    rejections = DroppedRecords(mock.Mock(dropped=Counter()), ROWS_MIN + 1, mock.Mock())
    with pytest.raises(StateMismatch, match=r"'orders'.*a stored value has another type"):
        list(rejections.attempt(batch, lambda piece: piece.with_fields(["price", "items"])))


def test_a_row_with_only_nulls_stays_an_object() -> None:
    reader = EncodedRows("rows", value_type(msgspec.defstruct("Row", [("at", datetime | None)])))
    assert set(reader.canonical(pl.Series([b'{"at": null}'] * ROWS_MIN))) == {b'{"at":null}'}

"""The Avro kernels give the fields of whole decoded values, and never accept a value that cannot be decoded."""

from __future__ import annotations

import io
import json
from collections.abc import Callable
from datetime import date, datetime, time
from decimal import Decimal
from random import Random
from typing import Annotated, Any, Literal, NamedTuple
from uuid import UUID

import fastavro
import msgspec
import pytest

from moldau.serialization.errors import InvalidData
from moldau.serialization.schemas.avro import AvroSchema
from moldau.serialization.structs.readers import struct_reader
from moldau.serialization.wire_format import prefix, schema_in
from moldau.streams.columnar.columns import field_column
from moldau.streams.columnar.projections import schema_projection
from moldau.streams.columnar.projections.schema_projection import SchemaProjection, binary_projection, to_structs
from moldau.streams.columnar.records import RecordColumns, from_lists
from moldau.streams.columnar.value_decoders import schema_ids
from moldau.streams.dsl.values.schema import value_type
from tests.support.simulation.seeds import Seeds

SEEDS = Seeds("avro_projection", test=60, prove=6000, piece=150)


class Kind(NamedTuple):
    """A writer's type, values as they are stored, and the Python types that it always fits."""

    schema: Any
    make: Callable[[Random], Any]
    fitting: list[Any]


class Point(msgspec.Struct):
    x: int
    z: str = "z"


def _logical(kind: str, name: str, **more: int) -> dict[str, Any]:
    return {"type": kind, "logicalType": name, **more}


def _text(random: Random) -> str:
    return "".join(random.choices("a\n\0é€\ud7ff\U0010ffff", k=random.choice([0, 1, 3, 70])))


def _integer(bits: int) -> Callable[[Random], int]:
    return lambda random: random.choice([0, -1, 64, (1 << bits) - 1, -(1 << bits), random.getrandbits(bits)])


def _real(random: Random) -> float:
    return random.choice([0.0, -0.0, 0.1, -1e30, float("inf"), float("nan")])


POINT = {
    "type": "record",
    "name": "P",
    "fields": [{"name": "y", "type": ["null", "float"]}, {"name": "x", "type": "int"}],
}
KINDS = [
    Kind("int", _integer(31), [int, float]),
    Kind("long", _integer(63), [int, float]),
    Kind("float", _real, [float]),
    Kind("double", _real, [float]),
    Kind("boolean", lambda random: random.random() < 0.5, [bool]),
    Kind("string", _text, [str, bytes]),
    Kind("bytes", lambda random: _text(random).encode(), [str, bytes]),
    Kind({"type": "fixed", "name": "F", "size": 3}, lambda random: random.randbytes(3), [bytes]),
    Kind(
        {"type": "enum", "name": "E", "symbols": ["a", "bc"]},
        lambda r: r.choice(["a", "bc"]),
        [str, Literal["a", "bc"]],
    ),
    Kind(_logical("long", "timestamp-millis"), _integer(45), [int, datetime]),
    Kind(_logical("long", "timestamp-micros"), _integer(55), [int, datetime]),
    Kind(_logical("long", "timestamp-nanos"), _integer(63), [int, datetime]),
    Kind(_logical("int", "date"), _integer(19), [date]),
    Kind(_logical("int", "time-millis"), lambda random: random.randrange(86_400_000), [time]),
    Kind(_logical("string", "uuid"), lambda random: str(UUID(int=random.getrandbits(128))), [str, UUID]),
    Kind(_logical("bytes", "decimal", precision=9, scale=2), lambda random: random.randbytes(3), [Decimal]),
    Kind({"type": "array", "items": "string"}, lambda r: [_text(r)] * r.randrange(3), [list[str], tuple[bytes, ...]]),
    Kind(
        {"type": "map", "values": {"type": "array", "items": "int"}},
        lambda r: {_text(r): [1, 2], "": []},
        [dict[str, list[int]]],
    ),
    Kind(POINT, lambda random: {"x": 3, "y": random.choice([None, 1.0])}, [Point]),
]
ANY_TYPE = [*(each for kind in KINDS for each in kind.fitting), Literal["a"], Annotated[int, msgspec.Meta(ge=0)]]
DEFAULTS = [(int, -5), (str, "é"), (float, 0.25), (bool, True), (bytes, b"\xff"), (str | None, None)]
COLUMNS = (int, float, bool, str, bytes, datetime)


def records_of(values: list[bytes]) -> RecordColumns:
    return from_lists([None] * len(values), values, [0] * len(values), range(len(values)))


def stored(schema: Any) -> Any:
    """A schema without logical types, so that fastavro writes the values as they are."""
    return json.loads(json.dumps(schema).replace("logicalType", "plainType"))


def damaged(random: Random, data: bytes) -> bytes:
    at = random.randrange(len(data))
    octets = random.choice([b"", b"\0", b"\1", b"\2", b"\x80", b"\xed\xa0", b"\xff" * 9, random.randbytes(1)])
    return data[:at] + octets + data[at + random.choice([0, 1, 1, 1, len(octets), len(data)]) :]


def compare(seed: int) -> None:
    random = Random(seed)
    kinds = {f"f{number}": kind for number, kind in enumerate(random.sample(KINDS, random.randint(1, 5)))}
    nullable = {name for name in kinds if random.random() < 0.3}
    fits = random.random() < 0.7
    types = {
        name: random.choice(kind.fitting if fits or random.random() < 0.7 else ANY_TYPE) for name, kind in kinds.items()
    }
    types = {name: kind for name, kind in types.items() if random.random() < 0.8}
    fields = [(name, kind | None if name in nullable and (fits or seed % 2) else kind) for name, kind in types.items()]
    reader = msgspec.defstruct("Reader", [*fields, ("added", *random.choice(DEFAULTS))])

    schemas = {}
    values = []
    for number in (7, 10):  # 10 is a line feed
        order = random.sample(list(kinds), len(kinds))
        branches = {name: random.sample(["null", kinds[name].schema], 2) for name in sorted(nullable)}
        written = [{"name": name, "type": branches.get(name, kinds[name].schema)} for name in order]
        schema = {"type": "record", "name": "Writer", "fields": written}
        schemas[number] = AvroSchema(json.dumps(schema))
        parsed = fastavro.parse_schema(stored(schema))
        for _ in range(3):
            row = {
                name: None if name in nullable and random.random() < 0.4 else kinds[name].make(random) for name in order
            }
            fastavro.schemaless_writer(out := io.BytesIO(), parsed, row)
            values.append(prefix(number) + out.getvalue())
    random.shuffle(values)

    readers = {prefix(number): struct_reader(schema, reader) for number, schema in schemas.items()}
    value = value_type(reader)

    def schema_of(data: bytes) -> Any:
        if schema_in(data) not in schemas:
            raise InvalidData("unknown")
        return schemas[schema_in(data)]

    def projection_of(names: Any) -> SchemaProjection:
        columns = {name: value.schema[name] for name in names}
        return SchemaProjection(schema_of, lambda schema, _: binary_projection(schema.type, reader, columns))

    scalars = (*COLUMNS, date, UUID, Decimal, Literal["a", "bc"])
    needed = ["added", *(name for name, kind in types.items() if kind in scalars and random.random() < 0.7)]
    needed += [f"{name}.{inner}" for name, kind in types.items() if kind is Point for inner in "xz"]
    projection = projection_of(needed)
    whole = projection_of(value.schema) if all(kind in COLUMNS for kind in types.values()) else None
    assert not fits or projection.read(records_of(values).all_spans()) is not None
    for batch in (values, *([values[0], damaged(random, random.choice(values)), values[1]] for _ in range(12))):
        records = records_of(batch)
        assert schema_ids(records) == set(map(schema_in, batch)) - {None}
        columns = projection.read(records.all_spans())
        rows = whole and to_structs(whole, reader, records)
        if columns is None and rows is None:
            continue
        expected = [readers[data[:5]](data, 5) for data in batch]
        assert rows is None or repr(rows) == repr(expected)
        assert_same_columns(columns or {}, expected, value)


def assert_same_columns(columns: Any, rows: list[Any], value: Any) -> None:
    for name, column in columns.items():
        expected = field_column(name, rows, value)
        assert (column.name, column.dtype, repr(column.to_list())) == (name, expected.dtype, repr(expected.to_list()))


@pytest.mark.slow
@pytest.mark.parametrize("first", SEEDS.pieces())
def test_columns_equal_whole_values_also_for_damaged_data(first: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schema_projection, "_GROUP_RECORDS", 1)
    SEEDS.run(first, compare)


@pytest.mark.slow  # it compiles kernels
@pytest.mark.parametrize(
    ("kind", "payload", "accepted"),
    [
        ({"type": "array", "items": "int"}, b"\3\4\2\4\2\6\0", True),  # a block with its size, and another
        ({"type": "array", "items": "null"}, b"\xfe" + b"\xff" * 8 + b"\1\0", False),
        (["null", "R"], b"\2\2\0", True),
        (["null", "R"], b"\2" * 100 + b"\0", False),
    ],
)
def test_the_work_for_a_value_is_bounded(kind: Any, payload: bytes, accepted: bool) -> None:
    schema = AvroSchema(json.dumps({"type": "record", "name": "R", "fields": [{"name": "skipped", "type": kind}]}))
    projection = binary_projection(schema.type, msgspec.defstruct("Reader", []), {})
    assert projection is not None
    assert (projection.read(records_of([payload]).all_spans()) is not None) == accepted

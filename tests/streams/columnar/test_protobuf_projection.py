"""The Protobuf kernel gives the fields of whole decoded values, and never accepts a value that cannot be decoded."""

from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from random import Random
from typing import Annotated, Literal
from uuid import UUID

import msgspec
import pytest

from moldau.serialization.schemas import parse
from moldau.serialization.structs.readers import struct_reader
from moldau.streams.columnar.projections.schema_projection import binary_projection
from moldau.streams.dsl.values.schema import value_type
from tests.streams.columnar.test_avro_projection import DEFAULTS, assert_same_columns, damaged, records_of
from tests.support.simulation.seeds import Seeds

pytestmark = pytest.mark.slow
SEEDS = Seeds("protobuf_projection", test=150, prove=15_000, piece=150)


class Point(msgspec.Struct):
    x: int
    z: str = "z"


TEXTS = ["", "a", "\n\0é€\U0010ffff", "a longer text é" * 20]
MOMENTS = [datetime(1, 1, 2, tzinfo=UTC), datetime(1969, 5, 1, 1, 2, 3, 4000, UTC), datetime(1970, 1, 1, tzinfo=UTC)]
POINTS = [{"x": 0}, {"x": -3, "next": {"x": 1}}]
# Each entry has a field's type, some values, and the Python types that they fit.
KINDS = [
    *(
        (f"{name}{bits}", [0, 1, -1, (1 << bits - 1) - 1, -(1 << bits - 1)], [int, float])
        for name in ("int", "sint", "sfixed")
        for bits in (32, 64)
    ),
    *((name, [0, 300, (1 << 32) - 1], [int, float]) for name in ("uint32", "fixed32", "uint64", "fixed64")),
    *((name, [0.0, -0.0, 0.1, float("inf"), float("nan")], [float]) for name in ("float", "double")),
    ("bool", [True, False], [bool]),
    ("string", TEXTS, [str]),
    ("string", ["1.50", "-7"], [Decimal, Literal["1.50", "-7"]]),
    ("string", [str(UUID(int=1 << 100))], [UUID]),
    ("string", ["2024-02-29"], [date]),
    ("bytes", [b"", b"\xff\n"], [bytes]),
    ("Color", ["RED", "BLUE"], [str, Literal["RED", "BLUE"]]),
    ("google.protobuf.Timestamp", MOMENTS, [datetime, int]),
    ("google.protobuf.Timestamp", [{"seconds": -1, "nanos": 1999}], [datetime]),
    ("google.protobuf.Duration", [timedelta(seconds=-1.5)], []),
    ("google.protobuf.Int32Value", [0, -5], [int]),
    ("google.protobuf.StringValue", TEXTS, [str]),
    ("google.type.Date", [date(1, 1, 1), date(2024, 2, 29)], [date]),
    ("confluent.type.Decimal", [Decimal(0), Decimal("-1.25"), Decimal("12345678.5")], [Decimal]),
    ("Point", POINTS, [Point]),
    ("repeated sint32", [[], [1, -300]], [list[int]]),
    ("repeated double", [[0.5, 1.0]], [tuple[float, ...]]),
    ("repeated string", [TEXTS], [list[str]]),
    ("map<string, google.protobuf.Timestamp>", [{}, {"a": MOMENTS[0]}], [dict[str, datetime]]),
]
HARD_KINDS = [
    ("repeated Point", [POINTS], [list[Point]]),
    ("repeated google.type.Date", [[date(2024, 2, 29)]], [list[date]]),
    ("google.type.TimeOfDay", [time(1)], [time]),
    ("uint64", [1, 1 << 63], [int]),
    ("confluent.type.Decimal", [Decimal("1e-30"), Decimal(10**25)], [Decimal]),
]
ANY_TYPE = [*(kind for *_, kinds in KINDS for kind in kinds), Literal["BLUE"], Annotated[int, msgspec.Meta(ge=0)]]
IMPORTS = [f"google/protobuf/{name}" for name in ("timestamp", "duration", "wrappers")]
IMPORTS += ["google/type/date", "google/type/timeofday", "confluent/type/decimal"]


def random_messages(dice, kinds):
    """Return the text of a schema with these fields, and some of its messages with their indexes."""
    is_old = dice.random() < 0.3
    labels = {}
    for name, (kind, *_) in kinds.items():
        labels[name] = "" if " " in kind else dice.choice(["optional", "oneof", "required" if is_old else ""])
    numbers = dict(zip(kinds, dice.sample([1, 2, 3, 4, 16, 5000], len(kinds)), strict=True))
    lines = {name: f"{kind} {name} = {numbers[name]};" for name, (kind, *_) in kinds.items()}
    choices = [name for name in kinds if labels[name] == "oneof"]
    text = f"""syntax = "proto{2 if is_old else 3}"; {"".join(f'import "{name}.proto";' for name in IMPORTS)}
        message Row {{
            {"".join(f"{labels[name]} {line}" for name, line in lines.items() if name not in choices)}
            {"oneof choice {" + "".join(map(lines.get, choices)) + "}" if choices else ""}
        }}
        message Point {{ {"required" * is_old} int32 x = 1; optional Point next = 2; }}
        enum Color {{ RED = 0; BLUE = -2; }}"""
    write = parse("PROTOBUF", text).typed_writer()
    messages = []
    for _ in range(4):
        names = [name for name in kinds if name not in choices and (labels[name] != "optional" or dice.random() < 0.7)]
        names += dice.sample(choices, min(len(choices), 1))
        messages.append(write({name: dice.choice(kinds[name][1]) for name in names}))
    return text, messages


def compare(seed):
    dice = Random(seed)
    fits = dice.random() < 0.5
    chosen = dice.sample(KINDS if fits else KINDS + HARD_KINDS, dice.randint(1, 5))
    kinds = {f"f{number}": kind for number, kind in enumerate(chosen)}
    text, messages = random_messages(dice, kinds)
    fields = [("added", *dice.choice(DEFAULTS))]
    needed = ["added"]
    for name, (_, _, fitting) in kinds.items():
        if fitting and dice.random() < 0.8:
            kind = dice.choice(fitting if fits or dice.random() < 0.8 else ANY_TYPE)
            default = [dict(DEFAULTS).get(kind)] * dice.randrange(2)
            fields.append((name, kind | None if fits or dice.random() < 0.3 else kind, *default))
            if getattr(kind, "__origin__", kind) not in (list, tuple, dict) and dice.random() < 0.7:
                needed += [f"{name}.x", f"{name}.z"] if kind is Point else [name]
    value = value_type(msgspec.defstruct("Reader", fields, kw_only=True))
    schema = parse("PROTOBUF", text)
    columns = {name: value.schema[name] for name in needed}
    projection = binary_projection(schema.linked.paths.candidates([0])[0], value.type, columns)
    payloads = [message[1:] for message in messages]
    assert not fits or projection.read(records_of(payloads).all_spans()) is not None
    read = struct_reader(schema, value.type)
    changed = [b"", payloads[0] + payloads[1], *(damaged(dice, dice.choice(payloads) or b"\0") for _ in range(15))]
    for batch in (payloads, *([payloads[0], payload] for payload in changed)):
        if projection and (columns := projection.read(records_of(batch).all_spans())):
            assert_same_columns(columns, [read(b"\0" + payload, 0) for payload in batch], value)


@pytest.mark.parametrize("first", SEEDS.pieces())
def test_columns_equal_whole_values_also_for_damaged_data(first):
    SEEDS.run(first, compare)


def test_a_default_in_the_schema_is_not_read_as_null():
    schema = parse("PROTOBUF", 'syntax = "proto2"; message Row { optional int32 n = 1 [default = 7]; }')
    value = value_type(msgspec.defstruct("Reader", [("n", int | None)]))
    projection = binary_projection(schema.linked.paths.candidates([0])[0], value.type, value.schema)
    assert projection.read(records_of([b"\x08\x01"]).all_spans())["n"].to_list() == [1]
    assert projection.read(records_of([b""]).all_spans()) is None

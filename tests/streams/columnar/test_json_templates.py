"""A value that the kernel accepts is written exactly as Python's conversions write it."""

from __future__ import annotations

from base64 import b64encode
from datetime import UTC, datetime, timedelta, timezone
from random import Random
from uuid import UUID

import msgspec
import pytest
from duckdb.sqltypes import DuckDBPyType

from moldau.serialization.changes.cell_rules import Output, cell_rule
from moldau.serialization.changes.column_types import UNKNOWN_TYPE, ColumnType
from moldau.serialization.changes.column_values import conversion, dump_json, load_json
from moldau.streams.columnar.binary import binary, lines_of
from moldau.streams.columnar.json_templates import Matches
from moldau.streams.sql.topics.rows import SqlRows
from tests.support.scale import seed_range

DECIMALS = ColumnType(), ColumnType("Decimal"), ColumnType("Decimal", 0), ColumnType("Decimal", 8)
COLUMNS = [
    *((sql, ColumnType()) for sql in ("BIGINT", "UTINYINT", "DOUBLE", "TEXT", "UUID", "BOOLEAN", "TIMESTAMPTZ")),
    *((sql, column) for sql in ("DECIMAL(4,0)", "DECIMAL(9,2)", "DECIMAL(38,9)") for column in DECIMALS),
    ("DATE", ColumnType("Date")),
    ("TIMESTAMP", ColumnType("Timestamp")),
    ("TIMESTAMP", ColumnType("MicroTimestamp")),
]


def random_values(random: Random) -> list[str]:
    """Return JSON values of every kind that the kernel converts, and damaged copies of the strings."""
    whole = f"{random.choice(['', '-'])}{random.randrange(10 ** random.choice([0, 2, 6, random.randrange(20)]))}"
    fraction = f"{whole}.{random.randrange(10 ** random.randrange(12)):0{random.randrange(1, 12)}}"
    moment = datetime.fromtimestamp(random.randrange(-(10**12), 10**13) / 100, UTC)
    moment = moment.astimezone(timezone(timedelta(minutes=random.randrange(-600, 600))))
    encoded = b64encode(random.randbytes(random.randrange(10))).decode()
    texts = [whole, fraction, encoded, moment.isoformat(), str(UUID(bytes=random.randbytes(16)))]
    texts += [text.replace(random.choice(text), random.choice(["", r"\/", *".=-Až"]), 1) for text in texts if text]
    return [whole, fraction, f"{fraction}e2", "true", "[1]", *(f'"{text}"' for text in texts)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("json_templates", test=1, prove=100))
def test_the_kernel_converts_values_like_python(seed: int) -> None:
    random = Random(seed)
    values = [value for _ in range(300) for value in random_values(random)]
    matches = Matches(lines_of(binary([f'{{"a": {value}}}'.encode() for value in ["0", *values]])))
    inputs = [load_json(text or b"") for text in matches.spans(0).to_list()]
    for sql, column in COLUMNS:
        rows = SqlRows("Row", {"a": DuckDBPyType(sql)})
        wanted = rows.captured_types()["a"]
        rule = cell_rule(column, wanted)
        convert = conversion(column, wanted)
        plain, typed = (
            matches.objects({"a": Output(("a",), own)})[0].to_list() for own in (rule, rows.narrowed("a", rule))
        )
        assert any(typed)
        for value, for_class, for_sql in zip(inputs, plain, typed, strict=True):
            if for_class or for_sql:
                row = dump_json({"a": convert(value) if convert else value})
                assert for_class in (None, row)
                assert for_sql is None or for_sql == msgspec.json.encode(rows.row((load_json(row), UNKNOWN_TYPE)))

"""Parquet files are the same whether their values were buffered as Arrow arrays or as Python objects."""

from __future__ import annotations

import io
import random
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import pyarrow.parquet as pq
import pytest
from obstore.store import MemoryStore

from moldau.connect.columnar.arrays import plain_column
from moldau.connect.connector import BadRecords
from moldau.connect.records import Schema
from moldau.connect.s3 import parquet
from tests.support.apps.s3_memory import PLACE, objects, records_of, started
from tests.support.scale import seed_range

SCALARS = [
    ["", "é"],
    [0, -7, 2**53 - 1, -(2**53)],
    [1, 2**53, -(2**63)],
    [1, 2, 3, -0.0, float("nan"), Decimal("12.50")],
    [True, False],
    [b"\xff"],
    [datetime(2026, 3, 14, tzinfo=UTC)],
]
ODD = [
    2**63,
    Decimal("0.1234567890123456789"),
    "\ud800",
    date.min,
    datetime.min,
    {1: 2},
    {"\ud800": 1},
    {"A": 1},
    (1,),
    [1, "a"],
    True,
]


def outline(rng: random.Random, depth: int = 0) -> Any:
    """Return a random type: a dict for an object, a list with the type of its items, or an index of SCALARS."""
    if rng.random() < 0.9 - depth * 0.4:
        return {name: outline(rng, depth + 1) for name in "abc"}
    return [outline(rng, depth + 1)] if rng.random() < 0.25 else rng.randrange(len(SCALARS))


def value_of(kind: Any, rng: random.Random) -> Any:
    if (chance := rng.random()) < 0.2:
        return rng.choice(ODD) if chance < 0.02 else None
    if isinstance(kind, dict):
        return {name: value_of(kind[name], rng) for name in rng.sample(list(kind), rng.randrange(4))}
    if isinstance(kind, list):
        return [value_of(kind[0], rng) for _ in range(rng.randrange(3))]
    return rng.choice(SCALARS[kind])


def outcome(batches: list[list[Any]], empty_fields: str = "keep", schema: Schema | None = None) -> list[Any]:
    """Return the rejections, and each file's name, columns and values."""
    store = MemoryStore()
    settings = {"format.class": "ParquetFormat", "flush.size": "7", "behavior.on.null.values": "ignore"}
    sink = started(store, settings | {"parquet.empty.fields": empty_fields})
    sink.open([PLACE])
    results: list[Any] = []
    for number, values in enumerate(batches):
        try:
            sink.put(records_of(values, number * 10, value_schema=schema))
        except BadRecords as bad:
            results.append(bad.reasons)
    sink.close([PLACE])
    sink.stop()
    for key, content in objects(store).items():
        table = pq.ParquetFile(io.BytesIO(content)).read(use_threads=False)
        results.append((key, table.schema, repr(table.to_pylist())))
    return results


@pytest.mark.slow
def test_random_values_give_the_files_of_the_simple_path(monkeypatch: pytest.MonkeyPatch) -> None:
    is_fast = []
    for seed in seed_range("columnar", test=150, prove=200_000):
        rng = random.Random(seed)
        kind = outline(rng)
        batches = [[value_of(kind, rng) for _ in range(rng.randint(1, 4))] for _ in range(7)]
        is_fast += [plain_column(values) is not None for values in batches]
        empty_fields = rng.choice(["keep", "omit"])
        monkeypatch.setattr(parquet, "_ARRAY_VALUES_MIN", 1000)
        simple = outcome(batches, empty_fields)
        monkeypatch.setattr(parquet, "_ARRAY_VALUES_MIN", rng.randint(1, 2))
        assert outcome(batches, empty_fields) == simple, seed
    assert sum(is_fast) > len(is_fast) / 2


def test_values_with_a_schema_give_the_files_of_the_simple_path(monkeypatch: pytest.MonkeyPatch) -> None:
    schema = Schema("struct", fields={"n": Schema("int8"), "price": Schema("decimal", scale=2, optional=True)})
    batches = [[{"n": 1, "price": None}], [{"n": 2, "price": Decimal("0.10")}] * 2, [{"n": 3, "price": None}]]
    simple = outcome(batches, schema=schema)
    monkeypatch.setattr(parquet, "_ARRAY_VALUES_MIN", 2)
    assert outcome(batches, schema=schema) == simple

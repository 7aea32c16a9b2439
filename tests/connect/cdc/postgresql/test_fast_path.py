"""The generated encoders write the bytes that JsonConverter writes for the plain path's records."""

from __future__ import annotations

import random
import re

import pytest

from tests.support.apps import postgres_capture as capture
from tests.support.apps.postgres_capture import Database, Run
from tests.support.scale import seed_range

pytestmark = pytest.mark.external

CHOICES = {
    "decimal.handling.mode": ["precise", "precise", "double", "string"],
    "time.precision.mode": ["adaptive", "connect", "isostring", "microseconds", "nanoseconds"],
    "binary.handling.mode": ["bytes", "base64-url-safe", "hex"],
    "hstore.handling.mode": ["json", "map"],
    "include.unknown.datatypes": ["true", "false"],
    "field.name.adjustment.mode": ["none", "avro_unicode"],
    "column.truncate.to.3.chars": [".*c_text,.*bytea", "none"],
    "column.mask.with.2.chars": [".*c_varchar.*", "none"],
    "message.key.columns": ["public.whole:c_text,c_numeric_12_2_", ""],
}
# The time of processing, and what belongs to the connector's own slot and snapshot.
_VARYING = re.compile(rb'"op":"\w","ts_ms".*"ts_ns":\d+')
_SNAPSHOT_SOURCE = re.compile(rb'("ts_[mun]s":|"txId":|"lsn":|null,\\")\d+')


def literal(chance: random.Random, sql_type: str) -> str | None:
    if chance.random() < 0.15:
        return None
    if chance.random() < 0.7:
        if sql_type == "numeric(12,2)":
            return f"{chance.choice([-1, 1]) * (2 ** chance.randrange(36) + chance.randrange(-1, 2)) / 100:.2f}"
        if sql_type == "text":
            return "".join(chance.choices('a"\\/%\x01\x7f\t\n\r\bé\u2028😀', k=chance.randrange(6)))
        if sql_type.startswith("timestamp") and "[" not in sql_type:
            fraction = str(chance.randrange(10**6))[: chance.randrange(1, 7)]
            return f"{chance.randrange(1, 11000):04}-0{chance.randrange(1, 10)}-10 20:30:00.{fraction}"
    # Most rows have only values that the fast path takes.
    return chance.choice(capture.TYPES[sql_type][: None if chance.random() < 0.05 else 1])


def comparable(run: Run) -> list[tuple[str, bytes | None, bytes | None]]:
    found = []
    for record in run.records:
        value = record.value and _VARYING.sub(lambda op: op[0][:8], record.value)
        if value and b'"op":"r"' in value:
            value = _SNAPSHOT_SOURCE.sub(rb"\1", value)
        found.append((record.topic, record.key, value))
    return found


@pytest.mark.parametrize("seed", seed_range("capture_fast_path_seeds", test=2, prove=30))
def test_both_paths_write_the_same_bytes(database: Database, seed: int) -> None:
    chance = random.Random(seed)
    settings = {name: chance.choice(values) for name, values in CHOICES.items()}
    converter = {
        "schemas.enable": ["false", "true"][seed % 2],
        "decimal.format": chance.choice(["BASE64", "BASE64", "NUMERIC"]),
        "replace.null.with.default": chance.choice(["true", "false"]),
    }

    def rows(numbers: range) -> list[str]:
        return [
            capture.insert_types(table, number, (literal(chance, each) for each in capture.TYPES))
            for table in ("keyed", "whole")
            for number in numbers
        ]

    database.run(capture.TYPES_SETUP, capture.create_types_table("keyed"), capture.create_types_table("whole"))
    database.run("ALTER TABLE whole REPLICA IDENTITY FULL, ALTER c_integer SET DEFAULT 7", *rows(range(4)))
    database.run("ALTER TABLE keyed ADD required text NOT NULL DEFAULT 'it''s', ADD \"100%\" int")
    fast = Run(database, settings, converter)
    plain = Run(database, settings | {"slot.name": "plain"}, converter)
    plain.is_direct = False
    with fast, plain:
        database.run(*rows(range(4, 12)))
        for table in ("keyed", "whole"):
            database.run(f"UPDATE {table} SET c_bigint = id WHERE id < 8; UPDATE {table} SET id = 99 WHERE id = 9")
            database.run(f"DELETE FROM {table} WHERE id % 3 = 0")
        fast.drain()
        plain.drain()
    assert len(plain.records) >= 60
    for one, other in zip(comparable(fast), comparable(plain), strict=True):
        assert one == other

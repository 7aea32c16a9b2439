"""A sink that got plain JSON without the types header keeps its results when the header comes."""

from __future__ import annotations

import json
from datetime import UTC, date, datetime
from decimal import Decimal
from pathlib import Path

import pytest

from moldau.connect.records import Schema
from tests.connect.converters.captured import CONFLUENT, UNWRAP, converters, decoded, encoded, write
from tests.connect.converters.test_type_headers import PRICE, changes
from tests.connect.sql.conftest import Target

PLAIN = converters("plain JSON")
AT = datetime(2024, 5, 6, tzinfo=UTC)
AT_MS = 1_714_953_600_000
COLUMNS = {"at": (Schema("timestamp"), AT), "price": (PRICE, Decimal("12.34"))}
WITH_SECONDS = UNWRAP | {"transforms": "unwrap,own"}
WITH_SECONDS |= {"transforms.own.type": "python:tests.support.apps.transform_functions:with_seconds"}


@pytest.fixture
def sqlite(tmp_path: Path) -> Target:
    return Target(f"jdbc:sqlite:{tmp_path / 'a.db'}")


@pytest.mark.slow
@pytest.mark.parametrize("transforms", [{}, UNWRAP], ids=["envelope", "flattened"])
def test_existing_columns_get_the_numbers_and_text_that_they_got(sqlite: Target, transforms: dict[str, str]) -> None:
    sqlite.sql("CREATE TABLE t (id bigint PRIMARY KEY, at bigint, day bigint, raw text)")
    columns = {"at": COLUMNS["at"], "day": (Schema("date"), date(1970, 1, 3)), "raw": (Schema("bytes"), b"\xff")}
    write(encoded(changes(columns), PLAIN), CONFLUENT | PLAIN | transforms, sqlite.url, "t")
    assert sqlite.sql("SELECT * FROM t") == [(7, AT_MS, 2, "/w==")]


def test_a_function_gets_the_topics_values_and_what_it_keeps_gets_its_type() -> None:
    (record,) = decoded(encoded(changes(COLUMNS), PLAIN), CONFLUENT | PLAIN | WITH_SECONDS)
    assert record.value == {"id": 7, "at": AT, "cost": Decimal("12.34"), "seconds": AT_MS // 1000}
    assert record.value_schema is not None
    assert (list(record.value_schema.fields), record.value_schema.fields["cost"]) == (["id", "at", "cost"], PRICE)


def test_a_function_gets_the_types_on_request() -> None:
    with pytest.raises(ValueError, match="datetime"):
        decoded(encoded(changes(COLUMNS), PLAIN), CONFLUENT | PLAIN | WITH_SECONDS | {"moldau.types.header": "true"})


@pytest.mark.parametrize("step", ["", "Keep", "InsertField$Value"])
def test_a_table_of_events_stores_them_as_they_are_in_the_topic(sqlite: Target, step: str) -> None:
    settings = CONFLUENT | PLAIN | {"pk.mode": "none", "insert.mode": "insert", "delete.enabled": "false"}
    if step:
        own = {"transforms.s.condition": "1 == 1"} if step == "Keep" else {"transforms.s.topic.field": "topic"}
        settings |= {"transforms": "s", "transforms.s.type": step} | own
    write(encoded(changes(COLUMNS), PLAIN), settings, sqlite.url, "t")
    assert json.loads(sqlite.sql("SELECT after FROM t")[0][0]) == {"id": 7, "at": AT_MS, "price": "BNI="}


@pytest.mark.parametrize(("settings", "text"), [({}, str(AT_MS)), ({"moldau.types.header": "true"}, "2024-05-06")])
def test_cast_gives_the_text_of_a_time_that_it_gave(settings, text):
    cast = {"transforms": "unwrap,c", "transforms.c.type": "Cast$Value", "transforms.c.spec": "at:string,price:string"}
    (record,) = decoded(encoded(changes(COLUMNS), PLAIN), CONFLUENT | PLAIN | UNWRAP | cast | settings)
    assert record.value == {"id": 7, "at": text, "price": "12.34"}

"""`key_format`, and schema ids in headers."""

from __future__ import annotations

from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import msgspec
import pytest

from moldau.streams import App, TaskFailed, col, count
from moldau.streams.dsl.topology import FORMATS, REGISTRY_FORMATS
from moldau.streams.editing.fingerprints import program_manifest
from moldau.streams.editing.program_graph import ProgramGraph
from moldau.streams.testing import TestDriver


class Trip(msgspec.Struct):
    boat: int


class Berth(msgspec.Struct):
    number: int
    day: date


@pytest.mark.parametrize("use", ["table", "global_table"])
def test_a_field_matches_the_long_key_of_a_table(use: str) -> None:
    app = App("a")
    boats = getattr(app, use)("boats", key_format="long")
    app.stream("trips", value=Trip).join(boats, on="boat").to("out")
    driver = TestDriver(app, partitions=3)
    driver.send("boats", {"town": "Brno"}, key=(-7).to_bytes(8, signed=True))
    driver.send("trips", Trip(-7))
    assert [record.json() for record in driver.read("out")] == [{"boat": -7, "town": "Brno"}]
    with pytest.raises(TaskFailed, match="needs 8 bytes, not 1"):
        driver.send("boats", {}, key="7")


@pytest.mark.essential
@pytest.mark.parametrize(
    ("key_format", "key_type", "key"),
    [
        *((form, str, b"-7") for form in ("long", "int", "short")),
        *((form, str, b"1.5") for form in ("double", "float")),
        *((form, *key) for form in FORMATS for key in ((int, b"7"), (str, b"007"), (Berth, b'[7,"2026-03-01"]'))),
        ("avro", Trip, b"7"),
    ],
)
def test_a_key_is_read_as_it_was_written(key_format: str, key_type: Any, key: bytes) -> None:
    app = App("a")
    app.stream("in").to("encoded", key_format=key_format, key_type=key_type)
    app.stream("encoded", key_format=key_format).to("out")
    driver = TestDriver(app)
    driver.send("in", {}, key=key)
    driver.send("in", {})
    assert [record.key for record in driver.read("out")] == [key, None]


@pytest.mark.parametrize(("key_format", "key"), [("long", "ann"), ("short", "70000"), ("float", "16777217")])
def test_a_key_that_its_format_cannot_hold_is_rejected(key_format: str, key: str) -> None:
    app = App("a")
    app.stream("in").to("out", key_format=key_format)
    with pytest.raises(TaskFailed, match="cannot be written with key_format"):
        TestDriver(app).send("in", {}, key=key)


@pytest.mark.slow
@pytest.mark.parametrize("is_guid", [True, False])
@pytest.mark.parametrize("form", REGISTRY_FORMATS)
def test_schema_ids_may_be_in_headers(form: str, is_guid: bool) -> None:
    app = App("a")
    options = {"format": form, "key_format": form}
    app.stream("in", value=Trip).to("prefixed", key_type=int, **options)
    app.stream("trips", value=Trip, **options).join(app.table("last", value=Trip, **options), prefix="last_").to("out")
    driver = TestDriver(app)
    driver.send("in", Trip(3), key="7")
    [record] = driver.read("prefixed")
    size = 6 if form == "protobuf" else 5  # with the message index
    start = b"\1" + bytes(12) if is_guid else b"\0"
    headers = {"__key_schema_id": start + record.key[1:size], "__value_schema_id": start + record.value[1:size]}
    for topic in "last", "trips":
        driver.send(topic, record.value[size:], key=record.key[size:], headers=headers)
        driver.restart()
    [joined] = driver.read("out")
    assert (joined.key, joined.json(), list(joined.headers)) == (b"7", {"boat": 3, "last_boat": 3}, [])


def test_key_fields_in_another_order_are_rejected() -> None:
    app = App("a")
    counts = app.stream("berths", value=Berth).group_by("day", "number").aggregate("counts", n=count())
    with pytest.raises(ValueError, match="order of the key: day, number"):
        counts.to("out", key_format="json", key_type=Berth)
    app.stream("in", key_format="json").to("out")
    driver = TestDriver(app, partitions=1)
    driver.send("in", {}, key='{"a":1,"b":2}')
    with pytest.raises(TaskFailed, match="one order"):
        driver.send("in", {}, key='{"b":1,"a":2}')


def test_key_parts_of_other_types_cause_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    app = App("a")
    app.table("left").join(app.table("right")).to("out")
    driver = TestDriver(app, partitions=1)
    driver.send("left", {}, key="[7,1]")
    driver.send("right", {}, key='["7",1]')
    assert "can never match" in caplog.text


NOON = datetime(2026, 3, 1, 12, tzinfo=UTC)
SPELLINGS = [("ab   ", "ab"), ("1.50", Decimal("1.50")), ("2026-03-01 13:00:00.000+01", NOON), ("007", 7)]


def matches(key: str, fields: tuple[Any, ...], use: str = "table", **options: Any) -> int:
    """Return the number of results when a record with `fields` looks up a row with `key`."""
    app = App("a")
    left = msgspec.defstruct("Left", [(f"f{index}", type(field)) for index, field in enumerate(fields)])
    app.stream("left", value=left).join(getattr(app, use)("right", **options), on=left.__struct_fields__).to("out")
    driver = TestDriver(app, partitions=3)
    driver.send("right", {"town": "Brno"}, key=key)
    driver.send("left", left(*fields))
    return len(driver.read("out"))


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"use": "global_table"}, {"changes": "debezium"}])
@pytest.mark.parametrize(("key", "field"), SPELLINGS)
def test_a_key_in_another_spelling_needs_its_type(key, field, options, caplog) -> None:
    assert matches(key, (field,), **options) == 0  # stored state has such keys as they are
    assert f"key_type={type(field).__name__}" in caplog.text
    caplog.clear()
    assert matches(key, (field,), key_type=type(field), **options) == 1
    assert not caplog.text


def test_each_part_of_a_key_has_a_type(caplog) -> None:
    key = '{"code":"ab  ","size":2,"at":"2026-03-01T12:00:00"}'
    fields = ("ab", Decimal(2), NOON)
    assert matches(key, fields, changes="debezium", key_type=(str, Decimal, datetime)) == 1
    assert matches('{"id":7,"code":"ab  "}', (7, "ab"), changes="debezium") == 0
    assert "key_type=str" in caplog.text


def test_keys_that_are_padded_on_both_sides_match_without_a_warning(caplog) -> None:
    assert matches("ab   ", ("ab   ",), changes="debezium") == 1
    assert matches("ab   ", ("abcde",), changes="debezium") == 0
    assert not caplog.text


@pytest.mark.parametrize(
    ("key_type", "key"),
    [
        (int, "1.5"),
        (Decimal, "ann"),
        (Decimal, "1e999999999"),
        (datetime, "2026-03-01T12:00:00.0000001Z"),
        ((int, int), "[1]"),
        ((int, int), '"12"'),
    ],
)
def test_a_key_that_does_not_fit_its_type_is_rejected(key_type: Any, key: str) -> None:
    app = App("a")
    app.stream("in", key_type=key_type).to("out")
    with pytest.raises(TaskFailed, match="does not fit key_type"):
        TestDriver(app, partitions=1).send("in", {}, key=key)


@pytest.mark.parametrize("changes", [None, "debezium"])
def test_stored_rows_depend_on_the_type_of_their_keys(changes: str | None) -> None:
    meanings = set()
    for key_type in ((), str, Decimal, datetime):
        app = App("a")
        table = app.table("right", changes=changes, key_type=key_type)
        app.stream("left").join(table, on=col("code").str.strip_chars()).to("out")
        meanings.add(tuple(stage.meaning for stage in program_manifest(ProgramGraph(app.plan())).stages.values()))
    assert len(meanings) == 4

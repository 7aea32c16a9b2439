"""`key_format`, and schema ids in headers."""

from __future__ import annotations

from datetime import date
from typing import Any

import msgspec
import pytest

from moldau.streams import App, TaskFailed, count
from moldau.streams.dsl.topology import FORMATS, REGISTRY_FORMATS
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


@pytest.mark.slow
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
    app, options = App("a"), {"format": form, "key_format": form}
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

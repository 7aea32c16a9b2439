"""Logical types as text."""

import datetime

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.serialization.schemas.avro.logical_types import conversion
from moldau.serialization.schemas.avro.types import AvroFixed, AvroName, AvroType
from tests.support.scale import examples


def logical(kind: str, name: str, **more: int):
    found = conversion(AvroType(kind=kind, properties={"logicalType": name, **more}))
    assert found is not None
    return found


@settings(max_examples=examples(10))
@given(st.dates())
def test_dates_are_those_of_the_calendar(day: datetime.date) -> None:
    days = (day - datetime.date(1970, 1, 1)).days
    assert logical("int", "date").show(days) == day.isoformat()


@settings(max_examples=examples(10))
@given(st.integers(-(2**31), 2**31 - 1))
def test_every_stored_date_comes_back(days: int) -> None:
    date = logical("int", "date")
    assert date.store(date.show(days)) == days


@settings(max_examples=examples(10))
@given(st.integers(-(2**63), 2**63 - 1), st.sampled_from(["timestamp", "local-timestamp"]))
def test_every_stored_timestamp_comes_back(ticks: int, kind: str) -> None:
    for unit in ("millis", "micros", "nanos"):
        timestamp = logical("long", f"{kind}-{unit}")
        assert timestamp.store(timestamp.show(ticks)) == ticks


@settings(max_examples=examples(10))
@given(st.integers(-(2**31), 2**31 - 1))
def test_every_stored_time_comes_back(ticks: int) -> None:
    clock = logical("int", "time-millis")
    assert clock.store(clock.show(ticks)) == ticks


@settings(max_examples=examples(10))
@given(st.binary(max_size=20), st.integers(0, 5))
def test_decimals_keep_their_value(data: bytes, scale: int) -> None:
    decimal = logical("bytes", "decimal", precision=50, scale=scale)
    assert int.from_bytes(decimal.store(decimal.show(data)), "big", signed=True) == int.from_bytes(
        data, "big", signed=True
    )


def test_logical_types_convert_to_and_from_text() -> None:
    assert logical("long", "timestamp-millis").show(1) == "1970-01-01T00:00:00.001Z"
    assert logical("long", "timestamp-millis").store("1970-01-01T02:00+02:00") == 0
    assert logical("long", "local-timestamp-micros").show(-1) == "1969-12-31T23:59:59.999999"
    assert logical("int", "time-millis").show(3_600_000) == "01:00:00.000"
    assert logical("bytes", "decimal", precision=4, scale=2).show(b"\xfb") == "-0.05"
    identity = conversion(AvroFixed(name=AvroName("U", ""), size=16, properties={"logicalType": "uuid"}))
    assert identity is not None
    assert identity.store(identity.show(bytes(range(16)))) == bytes(range(16))


@pytest.mark.parametrize(
    ("conversion_", "text"),
    [
        (logical("int", "date"), "2023-02-29"),
        (logical("int", "date"), "yesterday"),
        (logical("int", "date"), None),
        (logical("long", "timestamp-millis"), "2023-01-01T00:00"),
        (logical("long", "timestamp-millis"), "2023-01-01T25:00Z"),
        (logical("long", "timestamp-millis"), "2023-01-01T00:00:00.0001Z"),
        (logical("long", "local-timestamp-millis"), "2023-01-01T00:00Z"),
        (logical("int", "time-millis"), "12:61"),
        (logical("bytes", "decimal", precision=4, scale=2), "1.234"),
        (logical("bytes", "decimal", precision=4, scale=2), "1e999999999"),
        (logical("bytes", "decimal", precision=4, scale=2), "NaN"),
        (logical("bytes", "decimal", precision=4, scale=2), True),
    ],
)
def test_invalid_dates_times_and_decimals_are_rejected(conversion_, text: object) -> None:
    with pytest.raises(ValueError, match=r"a (date|time|decimal)"):
        conversion_.store(text)

"""Expressions give what Python gives for the same values, or the record fails."""

from __future__ import annotations

from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

import msgspec
import pytest

from moldau.streams import App, Expr, TaskFailed, TestDriver, col, lit, when


class Size(Enum):
    SMALL = 1
    LARGE = 2


class Line(msgspec.Struct):
    sku: str
    size: Size


class Row(msgspec.Struct):
    n: int = -7
    least: int = -(1 << 63)
    nothing: int | None = None
    share: float = 2.5
    price: Decimal = Decimal("-2.665")
    tiny: Decimal = Decimal("0.000000003")
    at: datetime = datetime(2023, 10, 28, 22, 30, 15, 999_999, UTC)
    id: UUID = UUID(int=1)
    url: str = "https://x.org/a/b?channel_id=42"
    lines: list[Line] = msgspec.field(default_factory=lambda: [Line("a", Size.LARGE)])
    tags: set[str] = msgspec.field(default_factory=lambda: {"b", "a"})
    labels: dict[str, int] = msgspec.field(default_factory=lambda: {"k": 1})


def result(expr: Expr) -> Any:
    app = App("test")
    app.stream("in", value=Row).select(result=expr).to("out")
    driver = TestDriver(app)
    driver.send("in", Row())
    return driver.read("out")[0].json()["result"]


N = col("n")
PRICE = col("price")
AT = col("at")
URL = col("url")
SIZE = col("lines").list.get(-1).field("size")
PRAGUE = "Europe/Prague"


@pytest.mark.essential
@pytest.mark.parametrize(
    ("expr", "expected"),
    [
        (-N.abs(), -7),
        (N.is_between(-7, 0), True),
        (N.is_in([1.5, -7]), True),
        (N.is_in([]), False),
        (col("share").round(), 2.0),
        (col("share").cast(int), 2),
        (N.cast(Decimal) * Decimal("0.908"), "-6.356"),
        (N * Decimal("0.908"), "-6.356"),
        (PRICE * col("tiny"), "-0.000000007995"),
        (PRICE / 3, "-0.888333333"),
        (PRICE.round(2), "-2.66"),
        (PRICE.cast(int), -2),
        (PRICE.cast(str), "-2.665"),
        (col("tiny") > Decimal("0.0000000029"), True),
        (PRICE.is_in([Decimal("-2.6650000001"), 3]), False),
        (col("share").cast(Decimal), "2.5"),
        (AT.dt.hour(PRAGUE), 0),
        (AT.dt.weekday(PRAGUE), 7),
        (AT.dt.date() == date(2023, 10, 28), True),
        (AT.dt.date(PRAGUE).dt.day(), 29),
        ((AT + timedelta(hours=12)).dt.truncate("1d", PRAGUE), "2023-10-28T22:00:00Z"),
        ((AT + timedelta(hours=3)).dt.truncate("1h", PRAGUE), "2023-10-29T01:00:00Z"),
        (AT.dt.strftime("%Y-%m-%d %H:%M", PRAGUE), "2023-10-29 00:30"),
        (AT.cast(int).cast(datetime), "2023-10-28T22:30:15.999000Z"),
        (AT.cast(str).cast(datetime) == AT, True),
        (col("id").is_in([UUID(int=1)]), True),
        (URL.str.split("/").list.get(3), "a"),
        (URL.str.split("/").list.get(9), None),
        (URL.str.slice(-2).cast(int), 42),
        (URL.str.extract(r"(&|\?)channel_id=([^&]*)", 2), "42"),
        (URL.str.replace_all(".", "", literal=True).str.replace(r"^(\w+).*", "${1}"), "https"),
        (col("tags").list.contains("a") & (col("lines").list.len() == 1), True),
        (SIZE, 2),
        ((SIZE == Size.LARGE) & SIZE.is_in([Size.LARGE]), True),
        (col("labels.k") + col("labels.other").fill_null(5), 6),
        (when(N > 0).then("a").when(N < 0).then("b").otherwise("c"), "b"),
        (when(col("nothing") > 0).then(1), None),
        (when(col("nothing") > 0).then(1).otherwise(0.5), 0.5),
        (when(N > 0).then(URL.cast(int)).otherwise(0), 0),
    ],
    ids=repr,
)
def test_expressions_compute_the_expected_values(expr: Expr, expected: Any) -> None:
    found = result(expr)
    assert Decimal(found) == Decimal(expected) if "E" in str(found) else found == expected


@pytest.mark.parametrize(
    "expr",
    [
        col("least").abs(),
        col("least").cast(datetime),
        URL.cast(int),
        PRICE / 0,
        lit("0.0000000001").cast(Decimal),
        lit("2023-01-01T00:00:00").cast(datetime),
    ],
    ids=repr,
)
def test_a_result_that_would_be_wrong_fails(expr: Expr) -> None:
    with pytest.raises(TaskFailed):
        result(expr)


@pytest.mark.parametrize(
    ("build", "said"),
    [
        (lambda: PRICE * 0.9, "Decimal"),
        (lambda: SIZE == 3, "not a value of Size"),
        (lambda: col("at") > datetime.fromisoformat("2020-01-01"), "no time zone"),
        (lambda: AT.dt.hour("Prague"), "unknown time zone"),
        (lambda: URL.str.extract("a(?=b)"), "look-around"),
        (lambda: URL.str.extract("a"), "no group 1"),
        (lambda: col("lines.sku"), "no field 'lines.sku'"),
        (lambda: col("n", str), "is int, not str"),
        (lambda: when(N > 0).then(1).otherwise("a"), "int with str"),
    ],
)
def test_mistakes_are_found_when_the_program_is_built(build: Any, said: str) -> None:
    with pytest.raises((TypeError, ValueError), match=said):
        App("test").stream("in", value=Row).select(result=build())

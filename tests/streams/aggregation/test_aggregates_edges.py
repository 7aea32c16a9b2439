"""Precision, limits, errors and queries of the aggregates."""

import math
import random
from datetime import UTC, datetime, timedelta
from decimal import Decimal

import msgspec
import pydantic
import pytest

from moldau import streams as s
from moldau.streams import App, StateMismatch, TaskFailed, TestDriver, col
from moldau.streams.runtime.queries.interactive_queries import TableQuery

SECOND = timedelta(seconds=1)


class Row(msgspec.Struct):
    group: str
    x: float = 0.0
    n: int = 0


class Inverses:
    def create(self) -> float:
        return 0.0

    def add(self, state, value):
        return state + 1 / value

    def merge(self, state, other):
        return state + other

    def result(self, state) -> float:
        return state


def test_a_retracted_float_leaves_no_rest_and_an_empty_group_is_deleted():
    app = App("app")
    app.table("in", value=Row).group_by("group").aggregate("t", total=s.sum("x"), mean=s.mean("x")).to("out")
    driver = TestDriver(app)
    driver.send("in", Row("a", 0.1), key="small")
    for x in (1e300, math.inf, math.nan):
        driver.send(
            "in", b'{"group": "a", "x": %s}' % {1e300: b"1e300", math.inf: b'"Infinity"'}.get(x, b'"NaN"'), key="k"
        )
    driver.send("in", None, key="k")
    driver.send("in", None, key="small")
    totals = [each.value and each.json()["total"] for each in driver.read("out")]
    assert totals == [0.1, 1e300, "Infinity", "NaN", 0.1, None]


@pytest.mark.slow
def test_sketches_keep_their_error_and_distinct_counts_write_only_new_values():
    app = App("app")
    rows = app.stream("in", value=Row).group_by("group")
    rows.aggregate(
        "about", n=s.approx_count_distinct("n"), x=s.approx_count_distinct("x"), p=s.approx_quantile("x", 0.9)
    )
    rows.aggregate("exact", n=s.count_distinct("n"))
    driver = TestDriver(app)
    random_ = random.Random(1)
    numbers = [random_.lognormvariate(0, 3) - 1 for _ in range(9000)]
    for n, x in enumerate(numbers):
        driver.put("in", Row("a", x, n))
        if n % 3000 == 0:
            driver.run()
    driver.run()
    about = app.view("about").get("a")
    assert (about["n"], about["x"]) == pytest.approx((9000, 9000), rel=0.025)
    assert about["p"] == pytest.approx(sorted(numbers)[8099], rel=0.01)
    driver.read("app-exact-changelog")
    driver.put("in", Row("a", n=1))
    driver.send("in", Row("a", n=-1))
    assert app.view("exact").get("a") == {"group": "a", "n": 9001}
    assert sum(len(each.key) + len(each.value) for each in driver.read("app-exact-changelog")) < 300


@pytest.mark.parametrize("more", [{}, {"all": s.collect("n")}], ids=["partial", "stored"])
def test_a_record_for_which_an_accumulator_raises_fails_alone(more):
    app = App("app")
    rows = app.stream("in", value=Row, dead_letters="dead").group_by("group")
    rows.aggregate("t", count=s.count(), total=s.accumulate(Inverses(), "n"), **more)
    driver = TestDriver(app)
    for n in (1, 0, 2):
        driver.put("in", Row("a", n=n))
    driver.run()
    assert app.view("t").get("a").items() >= {"count": 2, "total": 1.5}.items()
    assert [each.json()["n"] for each in driver.read("dead")] == [0]


def test_a_state_that_outgrows_a_record_fails_clearly():
    app = App("app")
    app.stream("in", value=str).group_by_key().aggregate("t", recent=s.last(n=10))
    driver = TestDriver(app)
    driver.send("in", "x" * 300_000, key="k")
    with pytest.raises(TaskFailed, match=r"last\(n=10\) for one group exceeds 512 KiB: keep fewer"):
        driver.send("in", "y" * 300_000, key="k")


class Sale(pydantic.BaseModel):
    shop: str
    price: Decimal
    at: datetime
    tags: list[str] = []


def test_models_and_decimals_are_ranked_exploded_and_grouped_again():
    app = App("app")
    sales = app.stream("in", value=Sale, timestamp="at").group_by("shop")
    best = sales.aggregate("best", top=s.top(2, by="price"), tags=s.last("tags"))
    best.explode("top").group_by(day=col("at").dt.date()).aggregate("days", total=s.sum("price"), end=s.max("at"))
    best.explode("tags").group_by("value").aggregate("tags", n=s.count())
    driver = TestDriver(app)
    for second, price in enumerate(["0.10", "-3", "2.5", "0.2"]):
        at = datetime(2023, 1, 1, 0, 0, second, tzinfo=UTC)
        driver.send("in", Sale(shop="a", price=price, at=at, tags=[price]).model_dump_json().encode())
    assert app.view("days").rows() == [{"day": at.date(), "total": Decimal("2.7"), "end": at}]
    assert app.view("tags").rows() == [{"value": "0.2", "n": 1}]
    assert TableQuery(lambda: driver._engine, "best", None).row("", "a")["top"][0]["price"] == "2.5"


@pytest.mark.old_defaults
def test_regrouped_windows_expire_only_once_they_are_final():
    app = App("app")
    counts = app.stream("in", value=Row).group_by("group").window(s.tumbling(SECOND)).aggregate("counts", n=s.count())
    counts.group_by("window_start").aggregate("most", n=s.max("n"), ttl=10 * SECOND).to("out")
    driver = TestDriver(app, now_ms=1000)
    driver.send("in", Row("a"), at=1000)
    for _ in range(3):
        driver.advance(20 * SECOND)
    driver.send("in", Row("a"), at=1000)
    driver.send("in", Row("a"), at=2000)
    driver.advance(20 * SECOND)
    assert [each.value and each.json()["n"] for each in driver.read("out") if each.key == b"1000"] == [1, 2, None]


def test_a_window_that_loses_its_last_row_is_retracted_and_not_deleted_by_key():
    app = App("app")
    counts = app.stream("in", value=Row).group_by("group").window(s.tumbling(SECOND)).aggregate("counts", n=s.count())
    counts.group_by("n").window(s.tumbling(2 * SECOND)).aggregate("sizes", groups=s.count()).to("out")
    driver = TestDriver(app, now_ms=1000)
    for _ in range(2):
        driver.send("in", Row("a"), at=1000)
        driver.advance(20 * SECOND)
    results = [(each.json()["n"], "moldau.retraction" in dict(each.headers)) for each in driver.read("out")]
    assert results == [(1, False), (1, True), (2, False)]


@pytest.mark.parametrize("aggregate", [s.last(n=2), s.collect()], ids=repr)
def test_stored_records_of_another_type_are_rejected(aggregate):
    apps = App("app"), App("app")
    for app, value in zip(apps, (Row, msgspec.defstruct("Row", [("group", str), ("n", str)])), strict=True):
        app.stream("in", value=value).group_by("group").aggregate("t", rows=aggregate)
    driver = TestDriver(apps[0])
    driver.send("in", Row("a"))
    driver._plan = apps[1].plan()
    driver.restart()
    with pytest.raises(StateMismatch, match="a stored value has another type"):
        driver.send("in", {"group": "a", "n": "one"})


@pytest.mark.old_defaults
def test_stored_windows_are_revised_evicted_and_queried():
    app = App("app")
    windows = app.stream("in", value=Row).group_by("group").window(s.tumbling(SECOND), revise_for=60 * SECOND)
    table = windows.aggregate("t", n=s.count_distinct("n"))
    table.to("out")
    table.late.to("late")
    driver = TestDriver(app, partitions=2, now_ms=5000)
    driver.send("in", Row("a", n=1), at=5000)
    driver.send("in", Row("b", n=1), at=3000)
    driver.advance(10 * SECOND)
    driver.restart()
    driver.send("in", Row("a", n=2), at=5000)
    row = {"group": "a", "window_start": 5000, "window_end": 6000, "n": 2}
    query = TableQuery(lambda: driver._engine, "t", None)
    assert query.rows({"window": "latest", "by": "n"}) == {"window_start": 5000, "windows": [5000], "rows": [row]}
    assert query.row("", "a") == row
    driver.advance(61 * SECOND)
    driver.send("in", Row("a", n=3), at=5000)
    results = [(each.json()["n"], list(each.headers)) for each in driver.read("out")]
    assert results == [(1, []), (2, [("moldau.revision", b"1")])]
    assert (driver.dropped, len(driver.read("late")), app.view("t").windows()) == ({"expired": 1}, 1, [])


def test_tables_of_topics_and_joins_are_queried_by_key():
    app = App("app")
    rows = app.table("rows", value=Row, name="all-rows")
    rows.join(app.table("names", value=str), on="group", name="named")
    driver = TestDriver(app, partitions=2)
    driver.put("names", "Ann", key="a")
    for n, group in enumerate("aab"):
        driver.put("rows", Row(group, n=n), key=str(n))
    driver.run()
    assert app.view("all-rows").get(2) == {"_key": "2", "group": "b", "x": 0.0, "n": 2}
    assert [(row["_key"], row["value"]) for row in app.view("named").rows(by="n")] == [("1", "Ann"), ("0", "Ann")]


@pytest.mark.parametrize(
    ("build", "message"),
    [
        (lambda rows: s.top(3), "needs an order"),
        (lambda rows: s.quantile("x", 99), "between 0 and 1"),
        (lambda rows: s.accumulate(Inverses), "takes an instance"),
        (lambda rows: rows.explode("n"), "needs a list"),
        (lambda rows: rows.group_by("n").aggregate("t", a=s.count(where=col("x"))), "needs a condition"),
        (lambda rows: rows.group_by("n").aggregate("t", a=s.accumulate(Inverses(), "x")), "needs a retract method"),
    ],
)
def test_mistakes_are_found_when_the_program_is_built(build, message):
    with pytest.raises((TypeError, ValueError), match=message):
        build(App("app").table("in", value=Row))

"""Cases in which two operators that are right alone must also agree with each other."""

import json
from datetime import timedelta
from decimal import Decimal

import msgspec
import pytest

from moldau.streams import App, StateMismatch, TestDriver, col, count, count_distinct, max, session, sum, tumbling
from tests.support.scale import only_in_prove

BEGIN = 1_700_000_000_000
SECOND = timedelta(seconds=1)
MINUTE = timedelta(minutes=1)


class Event(msgspec.Struct):
    item: str
    at: int
    price: float = 0.0


class Shelf(msgspec.Struct):
    shelf: str


def events(app, topic="events", **options):
    return app.stream(topic, value=Event, timestamp="at", **options)


def driver_of(app, partitions=1):
    return TestDriver(app, partitions=partitions, now_ms=BEGIN + 100_000, strict_clock=True)


def rows(driver):
    last = {each.key: each.json() for each in driver.read("out")}
    return sorted(tuple(row.values()) for row in last.values() if row)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["table", "global_table"])
@pytest.mark.parametrize("emit", ["update", *only_in_prove("close")])
@pytest.mark.parametrize("shelves", [("old", "new"), (None, "new"), ("old", None)])
def test_a_corrected_result_retracts_what_it_was_joined_with(kind, emit, shelves):
    app = App("shop")
    counts = events(app).group_by("item").window(tumbling(SECOND), emit=emit).aggregate("counts", n=count())
    joined = counts.join(getattr(app, kind)("shelves", value=Shelf), on="item")
    joined.group_by("shelf").aggregate("per-shelf", n=sum("n")).to("out")
    app.plan()  # planning twice must not add the operator twice
    driver = driver_of(app)
    for at, shelf in enumerate(shelves, BEGIN):
        driver.send("shelves", shelf and Shelf(shelf), key="a", at=at)
        driver.send("events", Event("a", at))
        driver.advance(MINUTE)
        driver.restart()
    assert rows(driver) == ([("new", 2)] if shelves[1] else [])


@pytest.mark.old_defaults
def test_joined_results_are_stored_only_for_a_later_step_and_until_they_are_final():
    app = App("shop")
    counts = events(app, idle=None).group_by("item").window(tumbling(SECOND), emit="update").aggregate("t", n=count())
    joined = counts.join(app.global_table("shelves", value=Shelf), on="item", how="left", name="j")
    joined.to("joined")
    assert "shop-j-results-changelog" not in app.plan().internal_topics
    joined.group_all().aggregate("all", n=sum("n")).to("out")
    driver = driver_of(app)
    for second in range(4):
        driver.send("events", Event("a", BEGIN + 1_000 * second))
    stored = {each.key: each.value for each in driver.read("shop-j-results-changelog") if each.key != b"checkpoint"}
    assert [value is not None for value in stored.values()] == [False, False, False, True]
    assert rows(driver) == [("all", 4)]


@pytest.mark.slow
@pytest.mark.parametrize("is_chained", [False, True])
def test_a_lookup_waits_for_a_regrouped_table(is_chained):
    app = App("shop")
    counts = events(app, idle=None).group_by("item").window(tumbling(SECOND)).aggregate("counts", n=count())
    most = counts.group_by(start="window_start").aggregate("most", most=max("n"))
    most = most.group_by("start").aggregate("again", most=max("most")) if is_chained else most
    counts.join(most, on="window_start").filter(col("n") == col("most")).select("item", "n").to("out")
    driver = driver_of(app, partitions=3)
    for second, items in enumerate(["abbcccd", "aaaabcd"]):
        for item in items:
            driver.put("events", Event(item, BEGIN + 1_000 * second), key=item)
    for partition in range(3):
        driver.put("events", Event("z", BEGIN + 9_000), partition=partition)
    driver.run()
    assert sorted(tuple(each.json().values()) for each in driver.read("out")) == [("a", 4), ("c", 3)]
    assert not driver.dropped


def test_a_window_after_a_merge_drops_a_record_from_the_future():
    app = App("shop")
    merged = events(app).merge(events(app, "others"))
    merged.to("merged")
    merged.group_by("item").window(tumbling(SECOND)).aggregate("counts", n=count())
    driver = driver_of(app)
    driver.send("events", Event("a", 2 * BEGIN))
    driver.advance(MINUTE)
    assert (len(driver.read("merged")), driver.dropped) == (1, {"future": 1})


def test_both_zeros_are_one_group():
    app = App("shop")
    events(app).group_by("price").aggregate("items", n=count_distinct("item")).to("out")
    driver = driver_of(app)
    driver.send("events", Event("a", BEGIN, 0.0))
    driver.send("events", Event("b", BEGIN, -0.0))
    assert rows(driver) == [(0.0, 2)]


def test_an_operator_rejects_the_state_of_a_table_with_its_name():
    old, new = App("shop"), App("shop")
    events(old).group_by("item").aggregate("counts", n=count())
    events(new).group_by("item").window(session(MINUTE)).aggregate("counts", n=count())
    driver = driver_of(old)
    driver.send("events", Event("a", BEGIN))
    driver._plan = new.plan()
    with pytest.raises(StateMismatch, match="it holds partial aggregates"):
        driver.restart()


def test_a_window_waits_for_the_retractions_of_an_outer_join_with_a_ttl():
    app = App("shop")
    left = events(app, idle=None)
    right = events(app, "others", idle=None)
    joined = left.join(right, on="item", ttl=timedelta(seconds=10), how="left", prefix="r_")
    joined.group_by("item").window(tumbling(SECOND)).aggregate("counts", n=count()).select("window_start").to("out")
    driver = driver_of(app)
    for topic, item, seconds in (("events", "a", 0), ("events", None, 8), ("others", None, 8), ("others", "a", 9)):
        driver.send(topic, Event(item or topic, BEGIN + 1_000 * seconds))
    for topic in ("events", "others"):
        driver.send(topic, Event(topic, BEGIN + 90_000))
    assert [json.loads(each.key) for each in driver.read("out")] == [
        ["events", BEGIN + 8_000],
        ["a", BEGIN + 9_000],
    ]
    assert not driver.dropped


def test_no_window_follows_an_outer_join_without_a_bound():
    app = App("shop")
    joined = events(app).join(events(app, "others"), on="item", ttl=None, how="left", prefix="r_")
    with pytest.raises(ValueError, match="outer join with ttl=None"):
        joined.group_by("item").window(tumbling(SECOND)).aggregate("counts", n=count())


def test_selections_with_the_same_fields_can_be_merged():
    app = App("shop")
    ours = events(app).select("item", "price")
    theirs = events(app, "others").select(price=-col("price"), item="item")
    ours.merge(theirs).group_by("item").aggregate("net", price=sum("price")).to("out")
    with pytest.raises(TypeError, match="one value type"):
        ours.merge(events(app, "more").select("item", price="at"))
    driver = driver_of(app)
    driver.send("events", Event("a", BEGIN, 5.0))
    driver.send("others", Event("a", BEGIN, 2.0))
    driver.advance(MINUTE)
    assert rows(driver) == [("a", 3.0)]


def test_decimal_keys_of_different_scales_join():
    app = App("shop")
    price = col("price").cast(Decimal)
    joined = events(app).join(events(app, "others"), on=price, right_on=price.round(2), within=SECOND, prefix="r_")
    joined.select("item", "r_item").to("out")
    driver = driver_of(app)
    driver.send("events", Event("a", BEGIN, 1.5))
    driver.send("others", Event("b", BEGIN, 1.5))
    assert rows(driver) == [("a", "b")]


def test_a_join_rejects_its_state_if_the_sides_are_swapped():
    old, new = App("shop"), App("shop")
    for app, (left, right) in ((old, "ab"), (new, "ba")):
        events(app, left).join(events(app, right), on="item", within=MINUTE, prefix="r_", name="pairs")
    driver = driver_of(old)
    driver.send("a", Event("a", BEGIN))
    driver._plan = new.plan()
    with pytest.raises(StateMismatch, match="another order: a, b"):
        driver.restart()


def test_joined_results_have_their_known_stored_bytes():
    app = App("shop")
    counts = events(app).group_by("item").window(tumbling(SECOND), emit="update").aggregate("t", n=count())
    counts.join(app.global_table("shelves", value=Shelf), on="item", name="j").group_all().aggregate("u", n=count())
    driver = driver_of(app)
    driver.send("shelves", Shelf("top"), key="a")
    driver.send("events", Event("a", BEGIN))
    ((key, value),) = {each[:2] for each in driver.read("shop-j-results-changelog") if each.key != b"checkpoint"}
    assert (key.hex(), value) == (
        "6b8000018bcfe56be70ac32a06dd74c18ce9866d0785137ec5",
        b'\x91\xc4X{"item":"a","window_start":1700000000000,"window_end":1700000001000,"n":1,"shelf":"top"}',
    )

"""A stream is joined with a table's row as of each record's time: a topic's, a global or a computed table."""

import json
import random
from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, TestDriver, count, max, sum, tumbling
from moldau.streams.aggregation.partial.internal_formats import JoinRecord, encode_join_record
from moldau.streams.state.formats import table_copy_format
from tests.support.scale import seed_range


class Order(msgspec.Struct):
    item: str | None
    at: int
    gift: str | None = None


class Price(msgspec.Struct):
    cents: int
    since: int = 0


def ms(number):
    return timedelta(milliseconds=number)


def pricing(kind="copied", **options):
    app = App("app")
    orders = app.stream("orders", value=Order, timestamp="at", idle=None, partitioned_by_key=kind == "in place")
    if kind == "global":
        prices = app.global_table("prices", value=Price, **options)
    else:
        prices = app.table("prices", value=Price, partitioned_by_key=kind == "in place", **options)
    orders.join(prices, on=None if kind == "in place" else "item", how="left").to("out")
    return app


def cents(driver):
    return [each.json()["cents"] for each in driver.read("out")]


def compact(driver, topic):
    """Replace each record that has a later one with its key by one that every reader skips."""
    for log in driver._log(topic):
        last = {each.key: each for each in log}
        log[:] = [each if last[each.key] is each and each.value else each._replace(key=None) for each in log]


def as_of(versions, at):
    earlier = [time for time in versions if time <= at]
    if earlier:
        return versions[sorted(earlier)[-1]]
    return next((versions[time] for time in sorted(versions) if versions[time] is not None), None)


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("join_seeds", test=4, prove=300))
def test_a_table_join_equals_a_lookup_in_all_row_versions(seed):
    random_ = random.Random(seed)
    kind = ["copied", "in place", "global"][seed % 3]
    is_field = seed % 2
    app = pricing(kind, timestamp="since" if is_field else None)
    driver = TestDriver(app, partitions=2, memory_bytes=0 if seed % 6 == 3 else 1 << 30)
    versions = {item: {} for item in "abc"}
    unused_times = random_.sample(range(30), 30)
    for step in range(8):
        orders = [Order(random_.choice("abcd"), random_.randrange(30)) for _ in range(6)]
        for order in orders:
            driver.put("orders", order, key=order.item)
        for _ in range(random_.randrange(4)):  # also written after the orders
            item, at = random_.choice("abc"), random_.randrange(30)
            at = unused_times.pop() if is_field else at
            price = random_.choice([None, 1, 2, 3]) and random_.randrange(1000)
            later = sorted(time for time in versions[item] if time > at and is_field)
            if price is not None and all(versions[item][time] is None for time in later):
                versions[item] = {time: row for time, row in versions[item].items() if time not in later}
            versions[item][later[-1] if later and price is None else at] = price
            value = None if price is None else Price(price, at)
            driver.put("prices", value, key=item, at=999 if is_field and value else at)
        driver.run()
        found = [(row["item"], row["at"], row["cents"]) for row in (each.json() for each in driver.read("out"))]
        expected = [(each.item, each.at, as_of(versions.get(each.item, {}), each.at)) for each in orders]
        assert sorted(found) == sorted(expected)
        if random_.random() < 0.3:
            driver.save()
        if step % 3 == 2:
            compact(driver, "app-prices-join-table")
            driver.restart()


@pytest.mark.parametrize("kind", ["copied", "in place", "global"])
def test_history_ends_after_the_stream_has_passed_it(kind):
    driver = TestDriver(pricing(kind, history=ms(100)))
    for at in (10, 20, 500):
        driver.put("prices", Price(at), key="a", at=at)
    driver.put("prices", None, key="gone", at=5)
    for at in (15, 119, 15, 121, 15):
        driver.send("orders", Order("a", at), key="a")
    assert cents(driver) == [10, 20, 10, 20, 20]
    if kind == "copied":
        compact(driver, "app-prices-join-table")
        assert len([each for each in driver._log("app-prices-join-table")[0] if b"row" in (each.key or b"")]) == 3


@pytest.mark.parametrize(("history_rows", "expected"), [(2, None), (1, 7)])
def test_a_deletion_outlives_the_history_while_there_is_room(history_rows, expected):
    driver = TestDriver(pricing(history=ms(100), history_rows=history_rows))
    for key, at in (("a", 5), ("b", 6)):
        driver.put("prices", None, key=key, at=at)
        driver.send("orders", Order(key, 1000))
    driver.save()
    driver.restart()
    driver.put("prices", Price(7), key="a", at=1002)
    driver.send("orders", Order("a", 1001))
    assert cents(driver) == [None, None, expected]


def test_history_rows_bound_the_versions(caplog):
    driver = TestDriver(pricing(history_rows=2))
    for at in range(1, 6):
        driver.put("prices", Price(at), key="a", at=at)
    driver.run()
    driver.restart()
    for at in (1, 4, 5):
        driver.send("orders", Order("a", at))
    assert cents(driver) == [3, 4, 5]
    assert "more than history_rows=2" in caplog.text


def test_a_copy_without_times_and_its_pending_records_continue():
    driver = TestDriver(pricing(history=ms(100)))
    for key, value in [(b"a", b'{"cents":1}'), (b"b", b'{"cents":2}'), (b"b", None), (b"\0moldau.read:0", b"1")]:
        driver.put("app-prices-join-table", value, key=key)
    for item in "ab":
        pending = encode_join_record(
            JoinRecord(stream_time=5, value=msgspec.json.encode(Order(item, 5)), timestamp=5, partition=0, offset=0)
        )
        driver.put("app-prices-join-repartition", pending, key=item)
    driver.restart()
    driver.put("prices", Price(3), key="a", at=50)
    for at in (49, 50, 200, 49):
        driver.send("orders", Order("a", at))
    assert cents(driver) == [1, None, 1, 3, 3, 3]
    assert driver.read("app-prices-join-table")[-1][:2] == (b"a", None)


def test_a_table_copy_has_its_known_stored_bytes():
    key = b"\0moldau.row:\x80\0\0\0\0\0\0\7pen"
    assert (table_copy_format.version_key(b"pen", 7), table_copy_format.version_value(b"{}")) == (key, b"\1{}")
    assert [table_copy_format.parse_version(key, each) for each in (b"\1", b"\0")] == [
        (b"pen", 7, b""),
        (b"pen", 7, None),
    ]
    assert table_copy_format.offset_marker(2, 31) == (b"\0moldau.offset:2", b"31")


def test_a_second_join_of_a_table_shares_the_rows_that_were_copied():
    driver = TestDriver(pricing(), partitions=2)
    driver.send("prices", Price(1), key="a")
    driver.send("prices", Price(2), key="b")
    app = App("app")
    prices = app.table("prices", value=Price)
    orders = app.stream("orders", value=Order, timestamp="at")
    orders.join(prices, on="item").join(prices, on="gift", prefix="gift_").to("out")
    driver._plan = app.plan()
    driver.restart()
    driver.send("orders", Order("a", 1, "b"))
    assert [(each.json()["cents"], each.json()["gift_cents"]) for each in driver.read("out")] == [(1, 2)]


def test_a_global_join_keeps_the_key_and_has_no_topics():
    app = pricing("global")
    assert (app.plan().inputs, app.plan().internal_topics) == (["orders"], [])
    driver = TestDriver(app, partitions=3)
    driver.put("prices", Price(1), key="a", partition=2)
    driver.send("orders", Order("a", 1), key="ann", partition=1, headers={"h": "1"})
    assert [(each.key, each.json()["cents"], each.headers) for each in driver.read("out")] == [
        (b"ann", 1, [("h", b"1")])
    ]


@pytest.mark.slow
@pytest.mark.parametrize("table", [App.table, App.global_table])
def test_corrected_window_results_are_joined_and_retracted(table):
    app = App("app")
    orders = app.stream("orders", value=Order, timestamp="at")
    counts = orders.group_by("item").window(tumbling(ms(10))).aggregate("counts", n=count())
    joined = counts.join(table(app, "prices", value=Price), on="item")
    joined.group_by("cents").aggregate("sold", n=sum("n")).to("out")
    driver = TestDriver(app, partitions=2)
    driver.put("prices", Price(1), key="a", at=0)
    driver.put("prices", Price(2), key="a", at=10)
    for _ in range(3):
        driver.send("orders", Order("a", 5))
        driver.advance(timedelta(minutes=1))
    assert {each.key: json.loads(each.value) for each in driver.read("out")} == {b"1": {"cents": 1, "n": 3}}


@pytest.mark.slow
@pytest.mark.parametrize("is_windowed", [False, True])
@pytest.mark.old_defaults
def test_a_record_waits_for_a_computed_table_and_gets_its_row_of_that_time(is_windowed):
    app = App("app")
    offers = app.stream("offers", value=Order, timestamp="at").group_by("item")
    offers = offers.window(tumbling(ms(10))) if is_windowed else offers
    latest = offers.aggregate("latest", cents=max("at"))
    app.stream("orders", value=Order, timestamp="at").join(latest, on="item", prefix="t_").to("out")
    driver = TestDriver(app, partitions=2)
    driver.put("offers", Order("a", 5), partition=0)
    for at in (12, 25, 35):
        driver.put("orders", Order("a", at), partition=0)
    driver.send("orders", Order("unknown", 35), partition=0)
    for at in (15, 26):
        driver.send("offers", Order("a", at), partition=0)
        driver.restart()
    driver.advance(timedelta(minutes=1))
    assert [(each.json()["at"], each.json()["t_cents"]) for each in driver.read("out")] == [(12, 5), (25, 15), (35, 26)]
    assert driver.dropped == {"unmatched": 1}

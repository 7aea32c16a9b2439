"""Hopping, calendar and processing-time windows, early results and late records."""

import random
from collections import Counter
from datetime import UTC, datetime, timedelta

import msgspec
import pytest

from moldau.streams import App, TaskFailed, TestDriver, calendar, count, hopping, sum, tumbling
from moldau.streams.aggregation.partial import ordered_groups, window_view
from moldau.streams.aggregation.partial.aggregate_store import AggregateView
from tests.support.scale import seed_range, slow_after_first

NOW = 1_700_000_000_000


class Bid(msgspec.Struct):
    item: str | None
    at: int
    price: int = 1


def ms(number):
    return timedelta(milliseconds=number)


def counting(window, *, source=None, **options):
    app = App("app")
    bids = app.stream("bids", value=Bid, timestamp="at", **(source or {}))
    table = bids.group_by("item").window(window, **options).aggregate("t", n=count(), total=sum("price"))
    table.to("out")
    return app, table


def results(driver):
    return [
        (each.json()["window_start"], each.json()["n"], *(name for name, _ in each.headers))
        for each in driver.read("out")
    ]


@pytest.mark.parametrize("seed", slow_after_first(seed_range("hopping", test=2, prove=300)))
@pytest.mark.old_defaults
def test_hopping_windows_equal_a_model_under_any_batching_idleness_and_restart(seed):
    random_ = random.Random(seed)
    size, every = random_.choice([(30, 10), (25, 10), (10, 10), (12, 3)])
    grace = random_.choice([0, 7])
    idles = seed % 2 == 1
    emit = ["close", "update", ms(20)][seed % 3]
    source = {"idle": ms(10) if idles else None}
    app, table = counting(hopping(ms(size), every=ms(every)), grace=ms(grace), emit=emit, source=source)
    table.late.to("late")
    if is_regrouped := seed % 3 < 2:
        table.group_by("item", "window_start").aggregate("again", n=sum("n")).to("again")
    driver = TestDriver(app, partitions=2, now_ms=NOW)
    expected = Counter()
    late = []
    times = [0, 0]
    for step in range(40):
        partition = random_.randrange(2)
        item = random_.choice("abc")
        at = max(0, step * 3 - random_.randrange(45))
        times[partition] = max(times[partition], at)
        starts = [each for each in range(-60, 200, every) if each <= at < each + size]
        starts = [each for each in starts if each + size + grace > times[partition]]
        expected.update((item, each) for each in starts)
        late += [] if starts else [at]
        driver.put("bids", Bid(item, at), partition=partition)
        if random_.random() < 0.3:
            driver.advance(ms(random_.choice([0, 0, 30])))
            if random_.random() < 0.3:
                assert set(driver.dropped) <= {"late"}
                driver.restart()
    for partition in range(2):
        driver.send("bids", Bid(None, 1000), partition=partition)
    found = {}
    for record in driver.read("out"):
        row = record.json()
        headers = dict(record.headers)
        key = row["item"], row["window_start"]
        assert row["window_end"] == row["window_start"] + size
        assert (key in found) <= ("moldau.revision" in headers) <= idles
        if "moldau.early" in headers:
            assert emit != "close"
            assert row["n"] <= expected[key]
        else:
            found[key] = row["n"]
    assert found == expected
    if is_regrouped:
        assert {tuple(msgspec.json.decode(each.key)): each.json()["n"] for each in driver.read("again")} == expected
    assert sorted(each.json()["at"] for each in driver.read("late")) == sorted(late)
    state = {(each.partition, each.key): each.value for each in driver.read("app-t-changelog")}
    assert {msgspec.msgpack.decode(key) for (_, key), value in state.items() if value} <= {"times", "shape"}


@pytest.mark.old_defaults
def test_a_record_counts_as_late_only_if_it_misses_all_its_windows():
    app, _ = counting(hopping(ms(30), every=ms(10)))
    driver = TestDriver(app)
    for at in (100, 85, 79):
        driver.send("bids", Bid("a", at))
    assert driver.dropped == {"late": 1}
    view = app.view("t")
    assert [(start, view.get("a", window=start)["n"]) for start in view.windows()] == [(80, 2), (90, 1), (100, 1)]
    driver.send("bids", Bid("a", 125))
    assert results(driver) == [(80, 2), (90, 1)]
    assert (view.closed(), view.rows(100)[0]["n"]) == (90, 2)


@pytest.mark.old_defaults
def test_hopping_windows_that_expired_are_not_emitted_again():
    app, _ = counting(hopping(ms(20_000), every=ms(10_000)), revise_bytes=0)
    driver = TestDriver(app)
    driver.send("bids", Bid("a", 15_000))
    driver.advance(ms(6000))
    driver.restart()
    driver.send("bids", Bid("a", 16_000))
    driver.advance(ms(20_000))
    driver.send("bids", Bid("a", 17_000))
    assert results(driver) == [(0, 1), (10_000, 2)]
    assert driver.dropped == {"expired": 1}
    assert app.view("t").windows() == []


@pytest.mark.old_defaults
def test_a_reduce_merges_panes_in_order_and_a_result_fails_alone():
    def last(a, b):
        return Bid(a.item, b.at, a.price * 10 // b.price)

    def build(errors):
        app = App("app")
        bids = app.stream("bids", value=Bid, timestamp="at", errors=errors)
        bids.group_by("item").window(hopping(ms(20), every=ms(10))).reduce("t", last).to("out")
        driver = TestDriver(app)
        for bid in (Bid("a", 1, 4), Bid("b", 1), Bid("a", 11, 2), Bid("b", 11, 0)):
            driver.send("bids", bid)
        driver.read("out")
        driver.send("bids", Bid(None, 20))
        return driver

    assert [each.decode(Bid) for each in build("skip").read("out")] == [Bid("a", 11, 20)]
    with pytest.raises(TaskFailed, match="the result for key b'b' of table t"):
        build("stop")


@pytest.mark.slow
def test_many_groups_travel_in_chunks_to_the_partitions_of_their_keys():
    app, _ = counting(hopping(ms(20), every=ms(10)))
    driver = TestDriver(app, partitions=2)
    items = ["", "x" * 600_000, *map(str, range(300))]
    for item in items:
        driver.put("bids", Bid(item, 15))
    driver.run()
    assert {b"chunk", items[1].encode()} <= {each.key for each in driver.read("app-t-repartition")}
    for item in items[:9]:
        driver.send("bids", Bid(item, 15))
    driver.advance(timedelta(minutes=1))
    assert Counter(results(driver)) == {(0, 2): 9, (10, 2): 9, (0, 1): 293, (10, 1): 293}


@pytest.mark.old_defaults
def test_a_window_that_is_on_disk_closes_in_ranges_of_groups(monkeypatch):
    monkeypatch.setattr(AggregateView, "is_spilled", lambda *_: True)
    monkeypatch.setattr(ordered_groups, "_PAGE_ROWS", 2)
    monkeypatch.setattr(window_view, "_ROWS_AT_ONCE", 2)
    driver = TestDriver(counting(hopping(ms(20), every=ms(10)))[0])
    for at, items in ((5, "abcdg"), (15, "bdefg")):
        for item in items:
            driver.put("bids", Bid(item, at))
    driver.send("bids", Bid(None, 20))
    rows = [each.json() for each in driver.read("out")]
    assert "".join(row["item"] * row["n"] for row in rows if row["window_start"] == 0) == "abbcddefgg"


def test_a_pane_has_its_known_stored_bytes():
    driver = TestDriver(counting(hopping(ms(30), every=ms(10)))[0])
    driver.send("bids", Bid("a", 105, 7))
    stored = {each.key: each.value for each in driver.read("app-t-changelog")}
    assert stored[bytes.fromhex("9220a161")] == bytes.fromhex("920107")  # window 10 * overlap 3 + 2 earlier windows


def utc(text):
    return int(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp() * 1000)


@pytest.mark.parametrize(
    ("unit", "zone", "time", "start", "hours"),
    [
        ("day", "Europe/Berlin", "2023-03-26T12:00", "2023-03-25T23:00", 23),
        ("day", "Europe/Berlin", "2023-10-29T22:59", "2023-10-28T22:00", 25),
        ("day", "America/Sao_Paulo", "2018-11-04T03:00", "2018-11-04T03:00", 23),  # no midnight
        ("day", "America/St_Johns", "2010-11-07T02:45", "2010-11-07T02:30", 25),  # 00:01 became 23:01
        ("day", "Pacific/Apia", "2011-12-30T10:00", "2011-12-30T10:00", 24),  # no 30 December
        ("week", "Asia/Kolkata", "2023-01-01T12:00", "2022-12-25T18:30", 168),
        ("month", "America/New_York", "2020-03-01T04:59", "2020-02-01T05:00", 29 * 24),
    ],
)
@pytest.mark.old_defaults
def test_calendar_windows_follow_the_local_clock(unit, zone, time, start, hours):
    app, _ = counting(calendar(unit, zone))
    driver = TestDriver(app)
    end = utc(start) + hours * 3_600_000
    for at in (utc(start) - 1, utc(start), utc(time), end - 1, end):
        driver.put("bids", Bid("a", at))
    driver.run()
    before, window = (each.json() for each in driver.read("out"))
    assert (before["window_end"], before["n"]) == (utc(start), 1)
    assert (window["window_start"], window["window_end"], window["n"]) == (utc(start), end, 3)
    assert app.view("t").closed() == utc(start)


def test_processing_time_ignores_timestamps_and_a_clock_that_goes_back():
    app, _ = counting(tumbling(ms(1000)), time="processing")
    driver = TestDriver(app, partitions=2, now_ms=NOW, strict_clock=True)
    for at in (NOW * 2, 5):
        driver.send("bids", Bid("a", at))
    driver.advance(ms(999))
    assert results(driver) == []
    driver.advance(ms(1))
    driver.now_ms -= 500
    driver.restart()
    driver.send("bids", Bid("a", 0))
    driver.advance(ms(1500))
    assert results(driver) == [(NOW, 2), (NOW + 1000, 1)]
    assert driver.dropped == {}


def test_early_results_are_marked_and_not_dated_ahead_of_the_clock():
    app, _ = counting(calendar("day"), emit="update")
    driver = TestDriver(app, now_ms=NOW)
    start = NOW - NOW % 86_400_000
    driver.send("bids", Bid("a", NOW))
    driver.send("bids", Bid("a", NOW))
    driver.advance(timedelta(days=1))
    assert [(each.json()["n"], each.timestamp, list(each.headers)) for each in driver.read("out")] == [
        (1, NOW, [("moldau.early", b"true")]),
        (2, NOW, [("moldau.early", b"true")]),
        (2, start + 86_399_999, []),
    ]


def test_an_interval_emits_the_groups_that_changed_also_across_a_restart():
    app, _ = counting(tumbling(timedelta(hours=1)), emit=ms(1000))
    driver = TestDriver(app, now_ms=NOW)
    for item in "aab":
        driver.send("bids", Bid(item, 5))
    assert results(driver) == []
    driver.advance(ms(1000))
    driver.send("bids", Bid("a", 5))
    driver.advance(ms(1000))
    driver.advance(ms(1000))
    assert results(driver) == [(0, n, "moldau.early") for n in (2, 1, 3)]
    driver.send("bids", Bid("a", 5))
    driver.restart()
    driver.advance(ms(1000))
    assert (0, 4, "moldau.early") in results(driver)


@pytest.mark.parametrize(
    ("build", "message"),
    [
        (lambda: hopping(ms(10), every=ms(11)), "records between two windows would be lost"),
        (lambda: hopping(timedelta(days=1), every=ms(1)), "raise every"),
        (lambda: calendar("year"), "a 'day', a 'week' or a 'month'"),
        (lambda: calendar("day", "Europe/Nowhere"), "unknown time zone"),
        (lambda: counting(ms(10)), "a window must come from tumbling"),
        (lambda: counting(tumbling(ms(10)), emit="always"), "emit must be"),
        (lambda: counting(tumbling(ms(10)), time="wall"), "time must be"),
        (lambda: counting(tumbling(ms(10)), time="processing", grace=ms(1)), "needs no grace"),
        (lambda: counting(tumbling(ms(10)), time="processing")[1].late, "windows of event time"),
    ],
)
def test_mistakes_are_found_when_the_program_is_built(build, message):
    with pytest.raises((TypeError, ValueError), match=message):
        build()

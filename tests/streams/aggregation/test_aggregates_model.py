"""Every aggregate equals a row-by-row model under any batching, partitioning and restart, also over retractions."""

import math
import random
import statistics
from collections import defaultdict
from datetime import timedelta

import msgspec
import pytest

from moldau import streams as s
from moldau.streams import App, TestDriver, col
from tests.support.scale import only_in_prove, seed_range

MS = timedelta(milliseconds=1)


class Bid(msgspec.Struct, frozen=True):
    item: int
    who: str
    price: float | None
    at: int


class Squares:
    def create(self) -> int:
        return 0

    def add(self, state, value):
        return state + value * value

    def retract(self, state, value):
        return state - value * value

    def merge(self, state, other):
        return state + other

    def result(self, state) -> int:
        return state


def with_ties(rows, n, rank):
    ordered = sorted(rows, key=rank)
    return [each for each in ordered if rank(each) <= rank(ordered[:n][-1])]


def prices(bids):
    return sorted(each.price for each in bids if each.price is not None)


def priced(bids):
    return [each for each in bids if each.price is not None]


# Each with its model, which gets the bids in the order of time, partition and offset.
BOUNDED = {
    "dear": (s.count(where=col("price") > 1), lambda bids: sum(each > 1 for each in prices(bids))),
    "total": (s.sum("at", where=col("who") == "a"), lambda bids: sum(each.at for each in bids if each.who == "a")),
    "least": (s.min("price"), lambda bids: min(prices(bids), default=None)),
    "most": (s.max("who"), lambda bids: max(each.who for each in bids)),
    "average": (s.mean("price"), lambda bids: statistics.fmean(prices(bids)) if prices(bids) else None),
    "first": (s.first("price"), lambda bids: next((each.price for each in priced(bids)), None)),
    "last": (s.last(), lambda bids: bids[-1]),
    "last3": (s.last("who", n=3), lambda bids: [each.who for each in bids[::-1][:3]]),
    "top": (s.top(2, by="price"), lambda bids: sorted(priced(bids), key=lambda each: -each.price)[:2]),
    "ties": (s.top(2, by="price", ties=True), lambda bids: with_ties(priced(bids), 2, lambda each: -each.price)),
    "bottom": (s.bottom(3, "who"), lambda bids: sorted(each.who for each in bids)[:3]),
    "about": (s.approx_count_distinct("who"), lambda bids: len({each.who for each in bids})),
    "squares": (s.accumulate(Squares(), "at"), lambda bids: sum(each.at**2 for each in bids)),
}
GROWING = {
    "all": (s.collect("who"), lambda bids: [each.who for each in bids]),
    "users": (s.count_distinct("who"), lambda bids: len({each.who for each in bids})),
    "median": (s.quantile("price", 0.5), lambda bids: statistics.median(prices(bids)) if prices(bids) else None),
}


def feed(driver, random_, count=60, *, disorder=0, idles=False):
    """Returns the bids in the order of time, partition and offset."""
    sent = []
    for offset in range(count):
        price = random_.choice([None, -1.5, 0.0, 1.0, 2.5, 4.0])
        at = 1000 + offset // 3 * 2 - random_.randint(0, disorder)
        bid = Bid(random_.randrange(3), random_.choice(["a", "ab", "a\0", "", "c"]), price, at)
        partition = offset % 2
        partition = random_.choice([partition, 1])
        driver.put("bids", bid, partition=partition)
        sent.append((at, partition, offset, bid))
        if random_.random() < 0.08:
            driver.run()
            if idles and random_.random() < 0.6:
                driver.advance(timedelta(seconds=6))
            if random_.random() < 0.4:
                driver.restart()
    for partition in range(2):
        driver.put("bids", Bid(item=-1, who="", price=None, at=10**6), partition=partition)
    driver.run()
    return [bid for *_, bid in sorted(sent)]


def grouped(rows, key):
    found = defaultdict(list)
    for row in rows:
        found[key(row)].append(row)
    return found


def latest(driver, topic):
    """The rows that a consumer is left with, by key and window."""
    found = {}
    for record in driver.read(topic):
        row = record.json()
        found[record.key.decode(), None if row is None else row.get("window_start")] = row
    return found


def table(driver, topic):
    return {key: row for key, row in {each.key.decode(): each.json() for each in driver.read(topic)}.items() if row}


def plain(value):
    return msgspec.json.decode(msgspec.json.encode(value))


@pytest.mark.parametrize("seed", seed_range("aggregate_seeds", test=1, prove=30))
@pytest.mark.slow
@pytest.mark.parametrize("functions", [BOUNDED, BOUNDED | GROWING], ids=["partial", "stored"])
@pytest.mark.parametrize("is_windowed", [False, *only_in_prove(True)])
def test_aggregates_of_a_stream_equal_a_model(functions, is_windowed, seed):
    random_ = random.Random(seed)
    app = App("app")
    bids = app.stream("bids", value=Bid, timestamp="at").filter(col("item") >= 0).group_by("item")
    if is_windowed:
        emit = random_.choice(["close", "update", timedelta(seconds=1)])
        bids = bids.window(s.hopping(20 * MS, every=10 * MS), grace=5 * MS, emit=emit)
    bids.aggregate("t", **{name: aggregate for name, (aggregate, _) in functions.items()}).to("out")
    driver = TestDriver(app, partitions=2)
    sent = feed(driver, random_, disorder=4, idles=True)
    starts = range(900, 1100, 10) if is_windowed else [None]
    inside = [(start, bid) for start in starts for bid in sent if start is None or start <= bid.at < start + 20]
    groups = grouped(inside, lambda each: (str(each[1].item), each[0]))
    found = latest(driver, "out")
    assert found.keys() == groups.keys()
    for key, rows in groups.items():
        expected = {name: model([bid for _, bid in rows]) for name, (_, model) in functions.items()}
        assert {name: found[key][name] for name in functions} == plain(expected)
    assert not driver.dropped


@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("aggregate_seeds", test=1, prove=40))
def test_a_chain_of_three_tables_equals_a_model(seed):
    app = App("app")
    bids = app.stream("bids", value=Bid, timestamp="at").filter(col("item") >= 0)
    pairs = bids.group_by("item", "who").aggregate("pairs", n=s.count(), price=s.last("price"))
    by_count = pairs.group_by("n").aggregate(
        "by-count",
        pairs=s.count(),
        total=s.sum(col("price") / 3),
        least=s.min("price"),
        top=s.top(2, "who"),
        users=s.count_distinct("who"),
        about=s.approx_count_distinct("who"),
        median=s.quantile("price", 0.5),
        lowest=s.approx_quantile("price", 0),
        items=s.collect("item"),
        squares=s.accumulate(Squares(), "item"),
    )
    by_count.to("by-count")
    by_count.group_by("pairs").aggregate("third", most=s.max("n")).to("third")
    driver = TestDriver(app, partitions=2)
    sent = feed(driver, random.Random(seed))
    counts = grouped(grouped(sent, lambda bid: (bid.item, bid.who)).values(), len)
    expected = {}
    for n, lists in counts.items():
        rows = [(priced(each) or each)[-1] for each in lists]
        known = prices(rows)
        users = len({each.who for each in rows})
        expected[str(n)] = {
            "n": n,
            "pairs": len(rows),
            "total": math.fsum(each * (1 / 3) for each in known),
            "least": min(known, default=None),
            "top": sorted((each.who for each in rows), reverse=True)[:2],
            "users": users,
            "about": users,
            "median": statistics.median(known) if known else None,
            "lowest": pytest.approx(known[0], rel=0.0101) if known else None,
            "items": sorted(each.item for each in rows),
            "squares": sum(each.item**2 for each in rows),
        }
        expected[str(n)]["total"] = pytest.approx(expected[str(n)]["total"], abs=1e-15)
    assert table(driver, "by-count") == expected
    sizes = grouped(counts, lambda n: len(counts[n]))
    assert table(driver, "third") == {str(size): {"pairs": size, "most": max(ns)} for size, ns in sizes.items()}


@pytest.mark.parametrize("seed", seed_range("aggregate_seeds", test=1, prove=40))
@pytest.mark.slow
@pytest.mark.old_defaults
def test_window_results_are_grouped_again_while_they_are_corrected(seed):
    random_ = random.Random(seed)
    app = App("app")
    bids = app.stream("bids", value=Bid, timestamp="at").filter(col("item") >= 0)
    windows = bids.group_by("item").window(s.tumbling(5 * MS), emit=["close", "update"][seed % 2])
    short = windows.aggregate("short", total=s.sum("price"))
    best = short.group_by("window_start").aggregate(
        "best", most=s.max("total"), items=s.top(1, "item", by="total", ties=True)
    )
    best.to("best")
    short.group_by("item").aggregate("ever", least=s.min("total")).to("ever")
    long = short.group_by("item").window(s.tumbling(20 * MS))
    long.aggregate("long", total=s.sum("total"), most=s.max("total"), last=s.last("total")).to("long")
    driver = TestDriver(app, partitions=2)
    sent = feed(driver, random_, idles=True)
    rows = [(*key, sum(prices(bids))) for key, bids in grouped(sent, lambda bid: (bid.at // 5 * 5, bid.item)).items()]
    assert {key: (row["most"], row["items"]) for key, row in table(driver, "best").items()} == {
        str(start): (most := max(row[2] for row in each), sorted(row[1] for row in each if row[2] == most))
        for start, each in grouped(rows, lambda row: row[0]).items()
    }
    assert {key: row["least"] for key, row in table(driver, "ever").items()} == {
        str(item): min(row[2] for row in each) for item, each in grouped(rows, lambda row: row[1]).items()
    }
    assert {key: (row["total"], row["most"], row["last"]) for key, row in latest(driver, "long").items()} == {
        key: (sum(row[2] for row in each), max(row[2] for row in each), max(each)[2])
        for key, each in grouped(rows, lambda row: (str(row[1]), row[0] // 20 * 20)).items()
    }
    # Nothing can be retracted any more, so only each group's row is left.
    for name in ("best", "ever"):
        stored = {each.key: each.value for each in driver.read(f"app-{name}-changelog")}
        assert not [key for key, value in stored.items() if value is not None and key[:2] in (b"km", b"kf")]

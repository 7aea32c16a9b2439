"""One program with hopping windows, regrouping, sessions, a join and timers on the same streams."""

import random
from collections import Counter
from datetime import timedelta

import msgspec
import pytest

from moldau.streams import App, Context, TestDriver, count, hopping, max, session

BEGIN = 1_700_000_000_000


class Bid(msgspec.Struct):
    item: str
    bidder: str
    at: int


class Auction(msgspec.Struct):
    item: str
    at: int


class Silent(msgspec.Struct):
    bidder: str
    bids: int


def program():
    app = App("auctions")
    bids = app.stream("bids", value=Bid, timestamp="at")
    auctions = app.stream("auctions", value=Auction, timestamp="at")

    per_item = (
        bids.group_by("item")
        .window(hopping(timedelta(seconds=10), every=timedelta(seconds=2)))
        .aggregate("per-item", n=count())
    )
    per_item.group_by("window_start").aggregate("busiest", most=max("n")).to("busiest")

    bids.group_by("bidder").window(session(timedelta(seconds=30))).aggregate("visits", n=count()).to("visits")

    bids.join(auctions, on="item", within=timedelta(minutes=1), prefix="auction_", name="early").to("early-bids")

    def on_bid(bid: Bid, ctx: Context[int]) -> None:
        ctx.state = (ctx.state or 0) + 1
        ctx.set_timer(ctx.time + 60_000)

    def on_silence(ctx: Context[int]) -> None:
        ctx.emit(Silent(bidder=ctx.key, bids=ctx.state))
        ctx.state = None

    bids.group_by("bidder").process("silent", on_bid, on_timer=on_silence, state=int, value=Silent).to("silent")
    return app


def runs(bids, gap):
    """The bids of each bidder, split at every pause of `gap` or more."""
    found = []
    for bid in sorted(bids, key=lambda bid: (bid.bidder, bid.at)):
        if not found or found[-1][-1].bidder != bid.bidder or bid.at - found[-1][-1].at >= gap:
            found.append([])
        found[-1].append(bid)
    return found


@pytest.mark.prove
def test_its_results_equal_plain_loops():
    rng = random.Random(1)
    times = sorted(BEGIN + 2_000 * rng.randrange(300) for _ in range(90))
    bids = [Bid(rng.choice("xy"), rng.choice("abcd"), at) for at in times]
    auctions = [Auction(rng.choice("xy"), at) for at in times[::9]]
    driver = TestDriver(program(), partitions=2, now_ms=BEGIN + 600_000)
    for auction in auctions:
        driver.put("auctions", auction, key=auction.item)
    for half in (bids[:45], bids[45:]):
        driver.restart()
        for bid in half:
            driver.put("bids", bid, partition=rng.randrange(2))
        driver.run()
    driver.advance(timedelta(minutes=5))

    def read(topic):
        return [tuple(each.json().values()) for each in driver.read(topic)]

    counts = Counter((bid.at - back, bid.item) for bid in bids for back in range(0, 10_000, 2_000))
    assert dict(read("busiest")) == dict(sorted((start, n) for (start, _), n in counts.items()))
    visits = [(run[0].bidder, run[0].at, run[-1].at + 30_000, len(run)) for run in runs(bids, 30_000)]
    assert sorted(read("visits")) == visits
    pairs = [(b, a) for b in bids for a in auctions if a.item == b.item and abs(a.at - b.at) <= 60_000]
    assert sorted(read("early-bids")) == sorted((b.item, b.bidder, b.at, a.item, a.at) for b, a in pairs)
    assert sorted(read("silent")) == sorted((run[0].bidder, len(run)) for run in runs(bids, 60_000))
    assert not driver.dropped

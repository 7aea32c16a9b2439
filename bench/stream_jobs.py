"""Moldau's side of the rows in `bench/stream_peers.py`.

Each line of the standard input is a job: BOOTSTRAP APPLICATION JOB. It writes the topic JOB. With `--sql`, the
Nexmark queries are those written in SQL. The jobs "count" and "late-count" are that of `view_counts.py`.
"""

from __future__ import annotations

import gc
import sys
from datetime import timedelta
from functools import partial

import msgspec

from bench.nexmark.queries import QUERIES
from bench.nexmark.sql_queries import SQL_QUERIES
from bench.nexmark.values import Bid
from bench.view_counts import View
from moldau.streams import App, Context, count, tumbling


class HighestBid(msgspec.Struct):
    bidder: int
    bids: int
    price: int


def on_bid(bid: Bid, ctx: Context[tuple[int, int]]) -> None:
    bids, highest = ctx.state or (0, 0)
    ctx.state = bids + 1, max(highest, bid.price)
    if bid.price > highest:
        ctx.emit(HighestBid(bid.bidder, bids + 1, bid.price))


def highest_bids(app: App) -> None:
    """Each bid that is its bidder's highest so far, with the number of the bidder's bids."""
    bids = app.stream("bids-by-bidder", value=Bid).group_by_key()
    bids.process("highest", on_bid, state=tuple[int, int], value=HighestBid).to("highest-bids")


def view_counts(topic: str, job: str, app: App) -> None:
    views = app.stream(topic, value=View, timestamp="at").group_by_key()
    views.window(tumbling(timedelta(seconds=10))).aggregate("per-window", n=count()).to(job)


_OTHERS = {
    "highest-bids": highest_bids,
    "count": partial(view_counts, "views", "count"),
    "late-count": partial(view_counts, "late-views", "late-count"),
}


def run(bootstrap: str, name: str, job: str) -> None:
    app = App(name, bootstrap_servers=bootstrap, settings={"commit.interval.ms": "1000"})  # as the peers
    {**(SQL_QUERIES if "--sql" in sys.argv else QUERIES), **_OTHERS}[job](app)
    gc.collect()  # the job before this one
    print("started", flush=True)
    app.run(http="", once=True)
    print("done", flush=True)


if __name__ == "__main__":
    for line in sys.stdin:
        run(*line.split())

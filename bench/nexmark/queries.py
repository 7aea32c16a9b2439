"""The Nexmark queries as stream programs. `build("q5")` reads the topics of `events.py` and writes the topic `q5`."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any

import msgspec

from bench.nexmark.values import Auction, Bid, Label, Person
from moldau.streams import (
    App,
    Expr,
    Stream,
    col,
    count,
    count_distinct,
    hopping,
    last,
    max,
    mean,
    min,
    session,
    sum,
    top,
    tumbling,
    when,
)

GRACE = timedelta(seconds=4)
TEN_SECONDS = timedelta(seconds=10)
LABELS = 10_000  # the keys of the topic `labels` are 0 to 9,999
EUROS_PER_DOLLAR = Decimal("0.908")

TIME = col("at").cast(datetime)
DAY = TIME.dt.strftime("%Y-%m-%d")
MINUTE = TIME.dt.strftime("%H:%M")
PRICE_RANGES = {
    "low": col("price") < 10_000,
    "middle": col("price").is_between(10_000, 999_999),
    "high": col("price") >= 1_000_000,
}


def persons(app: App) -> Stream[Person]:
    return app.stream("persons", value=Person, timestamp="at", idle=None)


def auctions(app: App) -> Stream[Auction]:
    return app.stream("auctions", value=Auction, timestamp="at", idle=None)


def bids(app: App) -> Stream[Bid]:
    return app.stream("bids", value=Bid, timestamp="at", idle=None)


def q0(app: App) -> None:
    """Every bid."""
    bids(app).select("auction", "bidder", "price", "at", "extra").to("q0")


def q1(app: App) -> None:
    """Every bid, in euros."""
    bids(app).select("auction", "bidder", "at", "extra", price=col("price") * EUROS_PER_DOLLAR).to("q1")


def q2(app: App) -> None:
    """The bids on a few auctions."""
    bids(app).filter(col("auction") % 123 == 0).select("auction", "price").to("q2")


def q3(app: App) -> None:
    """Who sells in category 10, in three states?"""
    local = persons(app).filter(col("state").is_in(["OR", "ID", "CA"]))
    offers = auctions(app).filter(col("category") == 10)
    sellers = offers.join(local, on="seller", right_on="id", ttl=None, prefix="p_")
    sellers.select("id", name="p_name", city="p_city", state="p_state").to("q3")


def valid_bids(app: App) -> Stream[Any]:
    """Each auction with each bid that was made while it was open."""
    pairs = auctions(app).join(bids(app), on="id", right_on="auction", ttl=None, prefix="bid_")
    return pairs.filter(col("bid_at").is_between(col("at"), col("expires")))


def q4(app: App) -> None:
    """The average winning price of each category."""
    winning = valid_bids(app).group_by("id", "category").aggregate("winning", price=max("bid_price"))
    winning.group_by("category").aggregate("average", price=mean("price")).to("q4")


def q5(app: App) -> None:
    """The auctions with the most bids in the last ten seconds, every two seconds."""
    every = timedelta(seconds=2)
    recent = bids(app).group_by("auction").window(hopping(TEN_SECONDS, every=every), grace=GRACE)
    per_window = recent.aggregate("per-auction", n=count()).group_by(start="window_start").window(tumbling(every))
    per_window.aggregate("hottest", hot=top(1, by="n", ties=True)).explode("hot").to("q5")


def q6(app: App) -> None:
    """The average winning price of each seller's last ten auctions."""
    winning = valid_bids(app).group_by("id", "seller", "expires").aggregate("winning", price=max("bid_price"))
    latest = winning.group_by("seller").aggregate("latest", prices=top(10, "price", by=["expires", "id"]))
    latest.select("seller", price=col("prices").list.mean()).to("q6")


def q7(app: App) -> None:
    """The highest bids of every ten seconds."""
    offers = bids(app).select("auction", "bidder", "price", "at", "extra")
    per_window = offers.group_all().window(tumbling(TEN_SECONDS), grace=GRACE)
    per_window.aggregate("highest", bids=top(1, by="price", ties=True)).explode("bids").to("q7")


def q8(app: App) -> None:
    """Who opened an auction in the ten seconds in which they registered?"""
    window = tumbling(TEN_SECONDS)
    new = persons(app).group_by("id", "name").window(window, grace=GRACE).aggregate("new", n=count())
    selling = auctions(app).group_by("seller").window(window, grace=GRACE).aggregate("selling", n=count())
    both = new.join(selling, on="id", right_on="seller", window=window, prefix="a_")
    both.select("id", "name", "window_start").to("q8")


def q9(app: App) -> None:
    """Each auction with its winning bid: the highest, and of those the earliest."""
    best = top(1, by=[col("bid_price"), -col("bid_at")])
    valid_bids(app).group_by("id").aggregate("winning", bid=best).explode("bid").to("q9")


def q10(app: App) -> None:
    """Every bid, in a topic for its day and with its minute as the key."""
    logged = bids(app).select("auction", "bidder", "price", "at", "extra", day=DAY, minute=MINUTE)
    logged.with_key("minute").to("q10-" + col("day"))


def q11(app: App) -> None:
    """The number of bids in each session of a bidder."""
    bids(app).group_by("bidder").window(session(TEN_SECONDS), grace=GRACE).aggregate("sessions", n=count()).to("q11")


def q12(app: App) -> None:
    """The number of bids of each bidder in ten seconds of processing time."""
    per_window = bids(app).group_by("bidder").window(tumbling(TEN_SECONDS), time="processing")
    per_window.aggregate("per-bidder", n=count()).to("q12")


def q13(app: App) -> None:
    """Every bid with a row of a side input."""
    labelled = bids(app).join(app.global_table("labels", value=Label), on=col("auction") % LABELS)
    labelled.select("auction", "bidder", "price", "at", "label").to("q13")


class RatedBid(msgspec.Struct):
    auction: int
    bidder: int
    price: Decimal
    period: str
    at: int
    extra: str
    letters: int = 0


def q14(app: App) -> None:
    """Large bids in euros, with their time of day and the result of a Python function."""

    def count_letters(bid: Any) -> RatedBid:
        return RatedBid(**msgspec.structs.asdict(bid), letters=bid.extra.count("c"))

    hour = TIME.dt.hour()
    period = when(hour.is_between(8, 18)).then("day").when((hour <= 6) | (hour >= 20)).then("night").otherwise("other")
    euros = bids(app).select("auction", "bidder", "at", "extra", price=col("price") * EUROS_PER_DOLLAR, period=period)
    euros.filter((col("price") > 1_000_000) & (col("price") < 50_000_000)).map(count_letters).to("q14")


def bid_statistics() -> dict[str, Any]:
    """The numbers of bids, bidders and auctions, in all and in each price range."""
    ranges: dict[str, Expr | None] = {"all": None, **PRICE_RANGES}
    return {
        **{f"{name}_bids": count(where=within) for name, within in ranges.items()},
        **{f"{name}_bidders": count_distinct("bidder", where=within) for name, within in ranges.items()},
        **{f"{name}_auctions": count_distinct("auction", where=within) for name, within in ranges.items()},
    }


def q15(app: App) -> None:
    """Statistics for each day."""
    bids(app).group_by(day=DAY).aggregate("daily", **bid_statistics()).to("q15")


def q16(app: App) -> None:
    """Statistics for each channel and day."""
    bids(app).group_by("channel", day=DAY).aggregate("daily", minute=max(MINUTE), **bid_statistics()).to("q16")


def q17(app: App) -> None:
    """The bids and prices of each auction and day."""
    ranges = {f"{name}_bids": count(where=within) for name, within in PRICE_RANGES.items()}
    prices = {"lowest": min("price"), "highest": max("price"), "average": mean("price"), "total": sum("price")}
    bids(app).group_by("auction", day=DAY).aggregate("daily", all_bids=count(), **ranges, **prices).to("q17")


def q18(app: App) -> None:
    """The last bid of each bidder on each auction."""
    bids(app).group_by("bidder", "auction").aggregate("last", bid=last()).to("q18")


def q19(app: App) -> None:
    """The ten highest bids on each auction."""
    bids(app).group_by("auction").aggregate("highest", bids=top(10, by="price")).to("q19")


def q20(app: App) -> None:
    """Every bid in category 10, with its auction."""
    offers = auctions(app).filter(col("category") == 10)
    bids(app).join(offers, on="auction", right_on="id", ttl=None, prefix="auction_").to("q20")


def q21(app: App) -> None:
    """The bids whose channel has an id, by its name or in the URL."""
    name = col("channel").str.to_lowercase()
    known = when(name == "apple").then("0").when(name == "google").then("1").when(name == "facebook").then("2")
    channel_id = known.when(name == "baidu").then("3").otherwise(col("url").str.extract("[?&]channel_id=([^&]*)"))
    found = bids(app).select("auction", "bidder", "price", "channel", channel_id=channel_id)
    found.filter(col("channel_id").is_not_null()).to("q21")


def q22(app: App) -> None:
    """Every bid with the three directories of its URL."""
    parts = col("url").str.split("/")
    directories = {f"dir{level}": parts.list.get(level + 2) for level in (1, 2, 3)}
    bids(app).select("auction", "bidder", "price", "channel", **directories).to("q22")


QUERIES: dict[str, Callable[[App], None]] = {f"q{number}": globals()[f"q{number}"] for number in range(23)}


def build(query: str, settings: Mapping[str, str] | None = None) -> App:
    """The program `nexmark-QUERY`."""
    app = App(f"nexmark-{query}", settings=settings)
    QUERIES[query](app)
    return app

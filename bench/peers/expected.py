"""The results that both sides of a row must produce, computed from the whole input at once."""

from __future__ import annotations

from collections.abc import Callable, Mapping

import polars as pl

Topics = Mapping[str, pl.DataFrame]
WINDOW_MS = 10_000
HOP_MS = 2_000
_AT = pl.col("at")
_WINDOW = (_AT // WINDOW_MS * WINDOW_MS).alias("window_start")


def q3(topics: Topics) -> pl.DataFrame:
    local = topics["persons"].filter(pl.col("state").is_in(["OR", "ID", "CA"]))
    offers = topics["auctions"].filter(category=10)
    return offers.join(local, left_on="seller", right_on="id").select("id", "name", "city", "state")


def q5(topics: Topics) -> pl.DataFrame:
    hops = topics["bids"].group_by("auction", window_start=_AT // HOP_MS * HOP_MS).agg(n=pl.len())
    windows = pl.concat(hops.with_columns(pl.col("window_start") - earlier) for earlier in range(0, WINDOW_MS, HOP_MS))
    counts = windows.group_by("window_start", "auction").agg(pl.sum("n"))
    return counts.filter(pl.col("n") == pl.max("n").over("window_start"))


def q7(topics: Topics) -> pl.DataFrame:
    highest = topics["bids"].with_columns(_WINDOW).filter(pl.col("price") == pl.max("price").over("window_start"))
    return highest.select("auction", "bidder", "price", "at", "extra")


def q8(topics: Topics) -> pl.DataFrame:
    selling = topics["auctions"].select(_WINDOW, id="seller")
    return topics["persons"].select("id", "name", _WINDOW).join(selling, on=["id", "window_start"], how="semi")


def q11(topics: Topics) -> pl.DataFrame:
    session = (_AT.diff().fill_null(0) >= WINDOW_MS).cum_sum().over("bidder")
    sessions = topics["bids"].with_columns(session=session).group_by("bidder", "session")
    return sessions.agg(window_start=_AT.min(), window_end=_AT.max() + WINDOW_MS, n=pl.len()).drop("session")


def highest_bids(topics: Topics) -> pl.DataFrame:
    price = pl.col("price")
    bids = topics["bids-by-bidder"].with_columns(bids=price.cum_count().over("bidder"))
    return bids.filter(price > price.cum_max().shift(fill_value=0).over("bidder")).select("bidder", "bids", "price")


EXPECTED: dict[str, Callable[[Topics], pl.DataFrame]] = {
    **{query.__name__: query for query in (q3, q5, q7, q8, q11)},
    "highest-bids": highest_bids,
}


def difference(expected: pl.DataFrame, results: pl.DataFrame) -> str | None:
    """How the results differ in the expected columns, in any order. Flink writes the bounds of windows as text."""
    if not results.height or results.height != expected.height:
        return f"{results.height:,} results instead of {expected.height:,}"
    as_text = [name for name, kind in expected.schema.items() if kind.is_integer() and results[name].dtype == pl.String]
    results = results.with_columns(pl.col(as_text).str.to_datetime("%Y-%m-%d %H:%M:%S%.f").dt.epoch("ms"))
    pairs = zip(sorted(results.select(expected.columns).rows()), sorted(expected.rows()), strict=True)
    return next((f"{found} instead of {wanted}" for found, wanted in pairs if found != wanted), None)

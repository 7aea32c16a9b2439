"""Stream programs in Python, with one output topic for each kind of step."""

from datetime import timedelta
from decimal import Decimal

from msgspec import Struct

from moldau import streams
from moldau.streams import App, col, count

MINUTE = timedelta(minutes=1)


class Bid(Struct):
    item: str
    bidder: str
    price: int
    tags: list[str]


class Ask(Struct):
    item: str
    wanted: int


class Order(Struct):
    customer: str
    total: Decimal


class Customer(Struct):
    region: int | None


def shop_program():
    """Return a program over the records of `shop.py`, the topics that it updates, and those that it appends to."""
    app = App("shop")
    bids = app.stream("bids", value=Bid)
    asks = app.stream("asks", value=Ask)
    orders = app.table("orders", value=Order)
    customers = app.table("customers", value=Customer)
    by_item = bids.group_by("item")
    updating = {
        "aggregates": by_item.aggregate(
            "aggregates",
            n=count(),
            mean=streams.mean("price"),
            latest=streams.last("bidder"),
            leaders=streams.top(2, "bidder", by="price"),
        ),
        "two_groups": bids.group_by("item", "price").aggregate("two-groups", n=count()),
        "global_aggregate": orders.group_all().aggregate("global", total=streams.sum("total")),
        "null_group": customers.group_by("region").with_nulls().aggregate("null-group", n=count()),
        "reduced": by_item.reduce("reduced", lambda first, _second: first),
        "filtered_table": orders.filter(col("customer") != "ann"),
        "table_join": orders.join(customers, on="customer", how="left", name="table-join"),
        "samples_copy": app.table("samples"),
        "regions_copy": app.table("regions"),
        "captured": app.table("stock", changes="debezium"),
    }
    appending = {
        "mapped": bids.map(lambda bid: {"cents": bid.price * 100}, value=dict),
        "rekeyed": bids.with_key(["item", "price"]).select("bidder", half=col("price") / 2),
        "exploded": bids.explode("tags"),
        "deduplicated": bids.deduplicate("item", within=MINUTE),
        "processed": by_item.process("processed", lambda bid, context: context.emit({"price": bid.price}), value=dict),
        "lookup_join": bids.join(customers, on="bidder", how="left", name="lookup"),
        "interval_join": bids.join(asks, on="item", how="left", within=MINUTE, prefix="ask_", name="interval"),
        "tumbled": by_item.window(streams.tumbling(MINUTE)).aggregate("tumbled", n=count()),
        "hopped": by_item.window(streams.hopping(2 * MINUTE, MINUTE)).aggregate("hopped", n=count()),
        "slid": by_item.window(streams.sliding(MINUTE)).aggregate("slid", n=count()),
        "sessions": by_item.window(streams.session(MINUTE)).aggregate("sessions", n=count()),
    }
    for topic, result in (updating | appending).items():
        result.to(topic)
    return app, list(updating), list(appending)


class Click(Struct):
    page: str


def correcting_program():
    """Return a program whose results a second click changes, and its output topics."""
    app = App("pages")
    clicks = app.stream("clicks", value=Click)
    by_page = clicks.group_by("page")
    counts = (
        "SELECT page, window_start, count(*) AS n FROM tumble(clicks, _timestamp, INTERVAL '1 minute') GROUP BY ALL"
    )
    results = {
        "early": by_page.window(streams.tumbling(MINUTE), emit="update").aggregate("early", n=count()),
        "revised": by_page.window(streams.tumbling(MINUTE)).aggregate("revised", n=count()),
        "extended_session": by_page.window(streams.session(MINUTE)).aggregate("sessions", n=count()),
        "revised_sql": app.sql(counts, tables={"clicks": clicks}, name="revised-sql"),
        "retracted_sql": app.sql(f"{counts} HAVING n = 1", tables={"clicks": clicks}, name="retracted-sql"),
    }
    for topic, result in results.items():
        result.to(topic)
    return app, list(results)

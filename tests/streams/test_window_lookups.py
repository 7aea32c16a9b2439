"""After a lookup, the last record of each key in an output has the window's newest result."""

import ast
import re
from collections import defaultdict
from datetime import timedelta
from random import Random

import msgspec
import pytest

from moldau.core.base.errors import ConfigError
from moldau.serialization.retractions import is_retraction
from moldau.streams import App, TestDriver, col, count, last, session, tumbling

NOW = 1_800_000_000_000
MINUTE = timedelta(minutes=1)
CLERKS = ["ann", "bob", "cyd", "dan"]
NAMED = ["ann", "bob", "cyd", "brno", "Brno"]  # the keys of the table
WINDOWS = [tumbling(MINUTE), session(MINUTE)]


class Sale(msgspec.Struct):
    shop: str
    product: str
    clerk: str
    at: int


class Name(msgspec.Struct):
    name: str


def windows(app, window=WINDOWS[0], **options):
    return app.stream("sales", value=Sale, timestamp="at").group_by("shop", "product").window(window, **options)


def totals(app, window=WINDOWS[0], **options):
    return windows(app, window, **options).aggregate("totals", n=count(), clerk=last("clerk"))


def table(app):
    return app.table("names", value=Name)


def global_table(app):
    return app.global_table("names", value=Name)


def computed_table(app):
    return table(app).filter(col("name") != "")


def started(app):
    driver = TestDriver(app, partitions=3, now_ms=NOW + 3_600_000)
    for key in NAMED:
        driver.send("names", Name(key.title()), key=key, at=0)
    return driver


def sold(app, *batches):
    """Send the first batch of sales in time and the others after their window, and return the output's records."""
    driver = started(app)
    for batch in batches:
        for sale in batch:
            driver.put("sales", sale, partition=0)
        driver.advance(10 * MINUTE)
    return driver.read("out")


def sale(product, clerk="ann", second=0):
    return Sale("brno", product, clerk, NOW + second * 1000)


def rows_of(records, *fields):
    newest = {record.key: record for record in records}.values()
    rows = [record.json() for record in newest if not is_retraction(record.headers)]
    return sorted(tuple(row[name] for name in fields) for row in rows)


async def is_any(_row):
    return True


def also_counted(results):
    results.group_by("name").aggregate("names", n=count()).to("counted")
    return results


@pytest.mark.parametrize(
    "steps",
    [
        lambda app, results: results.join(table(app), on="shop").filter(col("n") < 3),
        lambda app, results: results.join(computed_table(app), on="shop").filter(lambda row: row.n < 3),
        lambda app, results: also_counted(results.join(table(app), on="shop")).filter(col("n") < 3),
        lambda app, results: results.join(table(app), on="shop").filter(is_any).filter(col("n") < 3),
    ],
    ids=["table", "computed table", "stored results", "async step"],
)
def test_another_result_with_the_same_join_key_does_not_stand_in_for_a_filtered_revision(steps):
    app = App("test")
    steps(app, totals(app)).to("out")
    # The results of a batch have no fixed order, so there are many of each kind.
    filtered, revised, new = ([f"{kind}{number}" for number in range(8)] for kind in "abc")
    records = sold(app, map(sale, 2 * filtered + revised), map(sale, filtered + revised + new))
    assert rows_of(records, "product", "n") == [(name, 2) for name in revised] + [(name, 1) for name in new]
    assert sorted(record.json()["product"] for record in records if is_retraction(record.headers)) == filtered


@pytest.mark.parametrize(("setting", "retractions"), [("false", 0), ("true", 1)])
def test_a_result_that_passes_a_filter_again_in_one_batch_is_retracted_only_with_the_setting(setting, retractions):
    app = App("test", settings={"moldau.window.keys": setting})
    totals(app, emit="record").join(table(app), on="shop").filter(col("n") % 2 == 1).to("out")
    records = sold(app, [sale("tea")] * 3)
    assert sum(is_retraction(record.headers) for record in records) == retractions


def test_the_items_of_a_revised_result_are_replaced_without_retractions():
    app = App("test")
    items = totals(app).flat_map(
        lambda row: [Sale("brno", row.product, name, 0) for name in ("ann", "bob")], value=Sale
    )
    items.join(table(app), on="shop").with_key(["shop", "clerk"]).to("out")
    records = sold(app, [sale("tea")], [sale("tea")])
    assert [is_retraction(record.headers) for record in records] == [False] * 4


def as_dicts(results):
    return results.map(msgspec.structs.asdict, value=dict)


@pytest.mark.parametrize(
    "steps",
    [
        lambda app, results: results.join(global_table(app), on="clerk"),
        lambda app, results: also_counted(results.join(global_table(app), on="clerk")),
        lambda app, results: as_dicts(results).join(global_table(app), on="clerk"),
    ],
    ids=["alone", "stored results", "after a map"],
)
def test_an_inner_global_lookup_retracts_a_result_whose_revision_finds_no_row(steps):
    app = App("test")
    steps(app, totals(app)).to("out")
    records = sold(app, [sale("tea", "ann")], [sale("tea", "bob", 1)], [sale("tea", "dan", 2)])
    written = [(record.json()["name"], is_retraction(record.headers)) for record in records]
    assert written == [("Ann", False), ("Bob", False), ("Bob", True)]


def test_a_function_before_a_global_lookup_gets_a_changelog_only_with_the_setting():
    def program(settings):
        app = App("test", settings=settings)
        as_dicts(totals(app)).join(global_table(app), on="clerk").to("out")
        return app

    old = {"moldau.window.keys": "false"}
    assert [len(program(settings).plan().sent) for settings in (old, {})] == [0, 1]
    driver = started(program(old))
    driver.send("sales", sale("tea", "ann"), partition=0)
    driver.advance(10 * MINUTE)
    driver.restart(program({}))
    driver.send("sales", sale("tea", "dan", 1), partition=0)
    written = [(record.json()["name"], is_retraction(record.headers)) for record in driver.read("out")]
    assert written == [("Ann", False), ("Ann", True)]


def by_clerk(app):
    return totals(app).join(table(app), on="clerk")


KEY = ["shop", "product", "window_start"]
UNORDERED = {
    "aggregate": by_clerk,
    "computed table": lambda app: totals(app).join(computed_table(app), on="clerk"),
    "early results": lambda app: totals(app, emit="update", revise_for=timedelta(0)).join(table(app), on="clerk"),
    "expression": lambda app: totals(app).with_columns(who=col("clerk") + "").join(table(app), on="who"),
    "end of a session": lambda app: totals(app, WINDOWS[1]).join(table(app), on="window_end"),
    "map": lambda app: as_dicts(totals(app)).join(table(app), on="shop"),
    "reduce": lambda app: windows(app).reduce("last", lambda _, sale: sale).join(table(app), on="shop"),
    "row of a global table": lambda app: (
        totals(app).join(global_table(app), on="clerk").join(app.table("regions"), on="name")
    ),
    "earlier lookup": lambda app: by_clerk(app).join(app.table("regions"), on="shop"),
    "key without the join key": lambda app: by_clerk(app).with_key(KEY),
    "key of a function": lambda app: by_clerk(app).with_key(lambda row: row.shop),
    "replaced join key": lambda app: by_clerk(app).with_columns(clerk=col("shop")).with_key([*KEY, "clerk"]),
    "lookup by a chosen key": lambda app: totals(app).with_key("clerk").join(table(app)).with_key(KEY),
}
ORDERED = {
    "bound of the window": lambda app: totals(app).join(table(app), on=["shop", "window_start"]),
    "expression": lambda app: totals(app).with_columns(who=col("shop") + "").join(table(app), on="who"),
    "row of a table": lambda app: totals(app).join(table(app), on="shop").join(app.table("regions"), on="name"),
    "no revisions": lambda app: totals(app, revise_for=timedelta(0)).join(table(app), on="clerk"),
    "renamed join key": lambda app: by_clerk(app).select(*KEY, who="clerk").with_key([*KEY, "who"]),
    "lookup by a chosen key": lambda app: totals(app).with_key("clerk").join(table(app)),
    "later aggregation": lambda app: by_clerk(app).group_by("name").aggregate("names", n=count()),
}


@pytest.mark.parametrize("steps", UNORDERED.values(), ids=UNORDERED.keys())
def test_a_lookup_that_can_reorder_the_corrections_of_a_key_is_rejected(steps):
    app = App("test")
    steps(app).to("out")
    with pytest.raises(ConfigError, match="could reorder the corrections"):
        started(app)


@pytest.mark.parametrize("steps", ORDERED.values(), ids=ORDERED.keys())
def test_a_lookup_that_keeps_the_order_of_each_key_is_accepted(steps):
    app = App("test")
    steps(app).to("out")
    assert started(app).read("out") == []


def test_a_lookup_after_a_function_is_not_told_to_choose_a_key():
    app = App("test")
    as_dicts(totals(app)).join(table(app), on="shop").to("out")
    with pytest.raises(ConfigError, match=r"omit `on` .* look up before the function$"):
        started(app)


def test_an_output_without_window_keys_accepts_any_lookup():
    app = App("test", settings={"moldau.window.keys": "false"})
    by_clerk(app).to("out")
    assert [record.key for record in sold(app, [sale("tea")])] == [b"ann"]


def test_a_query_is_rejected_with_a_remedy_in_sql():
    def query(column):
        app = App("test")
        app.sql(f"""
            CREATE TABLE sales (shop TEXT, clerk TEXT, sold TIMESTAMPTZ) WITH (timestamp = 'sold');
            CREATE TABLE names (id TEXT PRIMARY KEY, name TEXT, since TIMESTAMPTZ) WITH (timestamp = 'since');
            CREATE MATERIALIZED VIEW out AS SELECT shop, window_start, name FROM (
                SELECT shop, window_start, window_end, max(clerk) AS clerk FROM tumble(sales, sold, INTERVAL 1 MINUTE)
                GROUP BY shop, window_start, window_end
            ) ASOF JOIN names ON {column} = id AND window_end >= since
        """)
        return app

    assert TestDriver(query("shop")).read("out") == []
    with pytest.raises(ConfigError, match=r"looked up by an aggregate, .* Join before the GROUP BY"):
        TestDriver(query("clerk"))


def advised_key(window):
    app = App("test")
    totals(app, window).join(table(app), on="clerk").to("out")
    with pytest.raises(ConfigError) as caught:
        started(app)
    return ast.literal_eval(re.search(r"with_key\((.*?)\)", str(caught.value))[1])


@pytest.mark.parametrize("remedy", ["global table", "with_key"])
@pytest.mark.parametrize("window", WINDOWS, ids=repr)
def test_each_advised_remedy_gives_the_results_of_a_plain_loop(window, remedy):
    app = App("test")
    if remedy == "with_key":
        results = totals(app, window).join(table(app), on="clerk").with_key(advised_key(window))
    else:
        results = totals(app, window).join(global_table(app), on="clerk")
    results.to("out")
    chance = Random(1)
    # All sales of a product share a window. The last one comes first, so that a session keeps its end and its key.
    sales = [sale(f"p{chance.randrange(16)}", chance.choice(CLERKS), second) for second in range(60)]
    if window is WINDOWS[1]:
        sales.reverse()
    by_product = defaultdict(list)
    for each in sorted(sales, key=lambda each: each.at):
        by_product[each.product].append(each.clerk)
    expected = [(name, len(clerks), clerks[-1].title()) for name, clerks in by_product.items() if clerks[-1] in NAMED]
    records = sold(app, *(sales[start : start + 15] for start in range(0, 60, 15)))
    assert rows_of(records, "product", "n", "name") == sorted(expected)

"""Maintains a view of `bench/views/queries.py` or a word count in Pathway, and writes it to the topic `result`.

The program runs in an environment of its own. The arguments are BOOTSTRAP, QUERY, and the tables as JSON.
"""

from __future__ import annotations

import json
import os
import sys
from datetime import date

import pathway as pw
from pathway import reducers, this

# Pathway has no decimals or UUIDs. Dates and times stay the numbers that the events contain.
_TYPES = {"VARCHAR": str, "UUID": str, "BOOLEAN": bool, "DECIMAL(15,2)": float}
_DISCOUNTED = this.l_extendedprice * (1 - this.l_discount)


def day(text: str) -> int:
    return (date.fromisoformat(text) - date(1970, 1, 1)).days


def during(column: pw.ColumnReference, begin: str, end: str) -> pw.ColumnExpression:
    return (column >= day(begin)) & (column < day(end))


def decimal_sum(value: pw.ColumnExpression) -> pw.ColumnExpression:
    """Sum positive decimals as whole millionths.

    Pathway's sum of floats gives wrong results under updates and deletes. Its `strict` mode sums each group anew.
    """
    return reducers.sum(pw.cast(int, value * 1e6 + 0.5)) / 1e6


def join(left: pw.Table, right: pw.Table, *columns: str, **on: str) -> pw.Table:
    """Join two tables on pairs of column names, and keep only `columns`."""
    pairs = left.join(right, *(left[name] == right[other] for name, other in on.items()))
    return pairs.select(*(this[name] for name in columns))


def sales(customer: pw.Table, orders: pw.Table, lineitem: pw.Table, *columns: str) -> pw.Table:
    """Return the sold items, with these columns of their orders and customers."""
    placed = join(orders, customer, "o_orderkey", *columns, o_custkey="c_custkey")
    items = lineitem.select(this.l_orderkey, this.l_suppkey, price=_DISCOUNTED)
    return join(items, placed, *items.column_names(), *columns, l_orderkey="o_orderkey")


def revenue_by(items: pw.Table, *columns: str) -> pw.Table:
    groups = [items[name] for name in columns]
    return items.groupby(*groups).reduce(*groups, revenue=decimal_sum(this.price))


def top(groups: pw.Table, limit: int) -> pw.Table:
    """Return the rows with the highest revenue. Pathway has no operator for LIMIT."""
    ranked = groups.reduce(pairs=reducers.sorted_tuple(pw.make_tuple(-this.revenue, this.id)))
    best = ranked.select(pair=pw.make_tuple(*(this.pairs.get(at) for at in range(limit)))).flatten(this.pair)
    best = best.filter(this.pair.is_not_none()).select(row=pw.declare_type(pw.Pointer, this.pair[1]))
    return best.join(groups, best.row == groups.id).select(*pw.right)


def placed_orders(orders: pw.Table, customers: pw.Table, *columns: str) -> pw.Table:
    """Return the region, the amount and these columns of the orders that are not cancelled."""
    return join(orders.filter(this.status != "cancelled"), customers, "region", "amount", *columns, customer_id="pk")


def by_region(orders: pw.Table, customers: pw.Table) -> pw.Table:
    placed = placed_orders(orders, customers)
    total = reducers.sum if orders.typehints()["amount"] is int else decimal_sum
    return placed.groupby(this.region).reduce(this.region, n=reducers.count(), amount=total(this.amount))


def extremes(orders: pw.Table, customers: pw.Table) -> pw.Table:
    regions = placed_orders(orders, customers, "customer_id").groupby(this.region)
    return regions.reduce(
        this.region,
        n=reducers.count(),
        lowest=reducers.min(this.amount),
        highest=reducers.max(this.amount),
        buyers=reducers.count_distinct(this.customer_id),
    )


def top_by_region(orders: pw.Table, customers: pw.Table) -> pw.Table:
    """Return the ten largest orders of each region.

    Pathway has no operator for a top-N. Both sort columns are packed into an integer, which sorts faster than a tuple.
    """
    shift = 1 << 32
    regions = placed_orders(orders, customers, "customer_id").groupby(this.region)
    ranked = regions.reduce(this.region, pairs=reducers.sorted_tuple(-this.amount * shift + this.customer_id))
    places = pw.make_tuple(*(pw.make_tuple(at + 1, this.pairs.get(at)) for at in range(10)))
    best = ranked.select(this.region, entry=places).flatten(this.entry)
    best = best.select(this.region, place=this.entry[0], pair=this.entry[1]).filter(this.pair.is_not_none())
    pair = pw.declare_type(int, this.pair)
    return best.select(this.region, this.place, customer_id=pair % shift, amount=-(pair // shift))


def q1(lineitem: pw.Table) -> pw.Table:
    groups = lineitem.filter(this.l_shipdate <= day("1998-09-02")).groupby(this.l_returnflag, this.l_linestatus)
    sums = groups.reduce(
        this.l_returnflag,
        this.l_linestatus,
        quantity=decimal_sum(this.l_quantity),
        price=decimal_sum(this.l_extendedprice),
        discount=decimal_sum(this.l_discount),
        revenue=decimal_sum(_DISCOUNTED),
        charge=decimal_sum(_DISCOUNTED * (1 + this.l_tax)),
        n=reducers.count(),
    )
    return sums.with_columns(**{f"mean_{name}": this[name] / this.n for name in ("quantity", "price", "discount")})


def q3(customer: pw.Table, orders: pw.Table, lineitem: pw.Table) -> pw.Table:
    customer = customer.filter(this.c_mktsegment == "BUILDING")
    orders = orders.filter(this.o_orderdate < day("1995-03-15"))
    lineitem = lineitem.filter(this.l_shipdate > day("1995-03-15"))
    columns = "o_orderdate", "o_shippriority"
    return top(revenue_by(sales(customer, orders, lineitem, *columns), "l_orderkey", *columns), 10)


def q5(
    customer: pw.Table, orders: pw.Table, lineitem: pw.Table, supplier: pw.Table, nation: pw.Table, region: pw.Table
) -> pw.Table:
    orders = orders.filter(during(this.o_orderdate, "1994-01-01", "1995-01-01"))
    items = sales(customer, orders, lineitem, "c_nationkey")
    items = join(items, supplier, "price", "s_nationkey", l_suppkey="s_suppkey", c_nationkey="s_nationkey")
    items = join(items, nation, "price", "n_name", "n_regionkey", s_nationkey="n_nationkey")
    items = join(items, region.filter(this.r_name == "ASIA"), "price", "n_name", n_regionkey="r_regionkey")
    return revenue_by(items, "n_name")


def q6(lineitem: pw.Table) -> pw.Table:
    is_small = (this.l_discount >= 0.05) & (this.l_discount <= 0.07) & (this.l_quantity < 24)
    items = lineitem.filter(during(this.l_shipdate, "1994-01-01", "1995-01-01") & is_small)
    return items.reduce(revenue=decimal_sum(this.l_extendedprice * this.l_discount))


def q10(customer: pw.Table, orders: pw.Table, lineitem: pw.Table, nation: pw.Table) -> pw.Table:
    columns = "c_custkey", "c_name", "c_acctbal", "c_address", "c_phone", "c_comment"
    orders = orders.filter(during(this.o_orderdate, "1993-10-01", "1994-01-01"))
    items = sales(customer, orders, lineitem.filter(this.l_returnflag == "R"), "c_nationkey", *columns)
    items = join(items, nation, "price", "n_name", *columns, c_nationkey="n_nationkey")
    return top(revenue_by(items, "n_name", *columns), 20)


def read(bootstrap: str, topic: str, columns: dict[str, str], key: list[str]) -> pw.Table:
    """Read a captured table."""
    definitions = {
        name: pw.column_definition(dtype=_TYPES.get(kind, int), primary_key=name in key)
        for name, kind in columns.items()
    }
    schema = pw.schema_builder(definitions)
    return pw.io.debezium.read(consumer_settings(bootstrap, topic), topic, schema=schema, autocommit_duration_ms=100)


def consumer_settings(bootstrap: str, group: str) -> dict[str, str]:
    return {
        "bootstrap.servers": bootstrap,
        "group.id": group,
        "auto.offset.reset": "earliest",
        "fetch.queue.backoff.ms": "10",
    }


def word_count(bootstrap: str) -> pw.Table:
    words = pw.io.kafka.read(
        consumer_settings(bootstrap, "words"),
        "words",
        schema=pw.schema_from_types(word=str),
        format="json",
        autocommit_duration_ms=100,
        name="words",
        max_backlog_size=1_000_000,
    )
    return words.groupby(this.word).reduce(this.word, n=reducers.count())


def main(bootstrap: str, query: str, tables_json: str) -> None:
    # Pathway sends telemetry only with a license key or a monitoring server, which the environment could set.
    pw.set_license_key(None)
    pw.set_monitoring_config(server_endpoint=None)
    persistence = None
    producer_settings = {"bootstrap.servers": bootstrap}
    if query == "word-count":
        result = word_count(bootstrap)
        producer_settings["linger.ms"] = "100"
        # Persistence gives at-least-once results. Storing the counts instead of the input would need a license key.
        backend = pw.persistence.Backend.filesystem(os.path.join(os.environ["XDG_STATE_HOME"], "pathway"))
        persistence = pw.persistence.Config(backend, snapshot_interval_ms=1000)
    else:
        views = {"extremes": extremes, "top": top_by_region, "q1": q1, "q3": q3, "q5": q5, "q6": q6, "q10": q10}
        view = views.get(query, by_region)
        result = view(*(read(bootstrap, *table) for table in json.loads(tables_json)))
    pw.io.kafka.write(result, producer_settings, "result")
    pw.run(monitoring_level=pw.MonitoringLevel.NONE, runtime_typechecking=False, persistence_config=persistence)


if __name__ == "__main__":
    main(*sys.argv[1:])

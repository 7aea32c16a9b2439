"""Maintains a view in Moldau with default settings, and writes it to the topic `result`.

The arguments are LANGUAGE (SQL or Python), BOOTSTRAP, QUERY, and the tables as JSON.
"""

from __future__ import annotations

import json
import sys
from datetime import date, datetime
from decimal import Decimal
from uuid import UUID

import msgspec

from bench.views.queries import QUERIES
from moldau.streams import App, Stream, Table, col, count, count_distinct, descending, max, min, row_number, sum

_TYPES = {
    "BIGINT": int,
    "VARCHAR": str,
    "BOOLEAN": bool,
    "UUID": UUID,
    "DATE": date,
    "TIMESTAMP": datetime,
    "DECIMAL(15,2)": Decimal,
}
_NULLABLE = ("shipped_at", "note")


def declaration(name: str, columns: dict[str, str], key: list[str]) -> str:
    typed = ", ".join(map(" ".join, columns.items()))
    return f"CREATE TABLE {name} ({typed}, PRIMARY KEY ({', '.join(key)})) WITH (changes = 'debezium');"


def row_class(columns: dict[str, str], key: list[str]) -> type:
    """Return a class with the columns that are not in the record's key."""
    fields = [(name, _TYPES[kind] | None if name in _NULLABLE else _TYPES[kind]) for name, kind in columns.items()]
    return msgspec.defstruct("Row", fields[len(key) :])


def by_region(placed: Table, query: str) -> Stream:
    """Return the view that a query defines over the orders, which are joined with their customers."""
    if query == "top":
        order = [descending("amount"), "customer_id"]
        rows = placed.select("region", "customer_id", "amount")
        return rows.over("top", {"place": row_number()}, group_by="region", order_by=order, limit=("place", 10))
    if query == "extremes":
        columns = {"lowest": min("amount"), "highest": max("amount"), "buyers": count_distinct("customer_id")}
    else:
        columns = {"amount": sum("amount")}
    return placed.group_by("region").aggregate("by-region", n=count(), **columns)


def build(language: str, bootstrap: str, query: str, tables_json: str) -> App:
    app = App("view", bootstrap_servers=bootstrap)
    tables = json.loads(tables_json)
    if query == "word-count":
        words = app.stream("words", value=row_class(*tables[0][1:]))
        words.group_by("word").aggregate("counts", n=count()).to("result")
    elif language == "SQL":
        declarations = "".join(declaration(*table) for table in tables)
        app.sql(f"{declarations} CREATE MATERIALIZED VIEW result AS {QUERIES[query]}")
    else:
        orders, customers = (app.table(name, value=row_class(*rest), changes="debezium") for name, *rest in tables)
        placed = orders.filter(col("status") != "cancelled").join(customers, on="customer_id", name="placed")
        by_region(placed, query).to("result")
    return app


if __name__ == "__main__":
    build(*sys.argv[1:]).run(http="")

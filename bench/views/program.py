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
from moldau.streams import App, col, count, sum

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


def main(language: str, bootstrap: str, query: str, tables_json: str) -> None:
    app, tables = App("view", bootstrap_servers=bootstrap), json.loads(tables_json)
    if query == "word-count":
        words = app.stream("words", value=row_class(*tables[0][1:]))
        words.group_by("word").aggregate("counts", n=count()).to("result")
    elif language == "SQL":
        declarations = "".join(declaration(*table) for table in tables)
        app.sql(f"{declarations} CREATE MATERIALIZED VIEW result AS {QUERIES[query]}")
    else:
        orders, customers = (app.table(name, value=row_class(*rest), changes="debezium") for name, *rest in tables)
        placed = orders.filter(col("status") != "cancelled").join(customers, on="customer_id", name="placed")
        placed.group_by("region").aggregate("by-region", n=count(), amount=sum("amount")).to("result")
    app.run(http="")


if __name__ == "__main__":
    main(*sys.argv[1:])

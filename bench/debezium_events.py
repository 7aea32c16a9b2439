"""Generates changes of the table `orders`, with the fields and headers of Debezium 3's PostgreSQL connector."""

from __future__ import annotations

import random
from collections.abc import Iterator
from typing import Any

from moldau.connect.converters.types_header import unpack_types

HEADERS = [
    ("__debezium.context.connectorLogicalName", b"db"),
    ("__debezium.context.taskId", b"0"),
    ("__debezium.context.connectorName", b"postgresql"),
    ("__debezium.context.runId", b"019b7d52-6c1e-7a40-8b1f-3d5e9c0a7f21"),
]
KEY_SCHEMA, VALUE_SCHEMA = unpack_types(b"""{
    "key": {"type": "struct", "name": "db.public.orders.Key", "fields": {"id": "int64"}},
    "value": {"envelope": "db.public.orders", "source": "postgresql",
        "row": {"id": "int64", "customer_id": "int32?", "cents": "int64?", "status": "string?", "note": "string?"}}
}""")


def changes(count: int, orders: int) -> Iterator[tuple[int, dict[str, Any] | None]]:
    """Yield the id and the event of each change: 60 % updates, 30 % inserts, and 10 % deletes with their tombstones."""
    chance = random.Random(0)
    for number in range(count):
        operation = "dcccuuuuuu"[number % 10]
        order = orders + number if operation == "c" else chance.randrange(orders)
        row = {
            "id": order,
            "customer_id": order % 100_000,
            "cents": number % 9973,
            "status": "new" if operation == "c" else "paid",
            "note": chance.randbytes(16).hex(),
        }
        if operation == "d":
            yield order, _event(number, operation, dict.fromkeys(row) | {"id": order}, None)
            yield order, None
        else:
            yield order, _event(number, operation, None, row)


def _event(number: int, operation: str, before: Any, after: Any) -> dict[str, Any]:
    time_us = 1_790_000_000_000_000 + 137 * number
    times = {"ts_ms": time_us // 1000, "ts_us": time_us, "ts_ns": time_us * 1000}
    lsn = 4_000_000_000 + 200 * number
    source = dict.fromkeys(VALUE_SCHEMA.fields["source"].fields) | times
    source |= {"version": "3.7.0.Final", "connector": "postgresql", "name": "db", "snapshot": "false"}
    source |= {"db": "postgres", "schema": "public", "table": "orders"}
    source |= {"sequence": f'["{lsn - 200}","{lsn}"]', "txId": 70_000 + number // 100, "lsn": lsn}
    return {"before": before, "after": after, "source": source, "transaction": None, "op": operation, **times}

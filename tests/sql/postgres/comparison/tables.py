"""The tables that both databases hold. Their values are those on which SQL dialects tend to disagree."""

from __future__ import annotations

import json
import random
from itertools import cycle, islice
from typing import Any

# These times include the changes of daylight saving time in Prague and New York, in local time and in UTC.
_TIMES = [
    "2024-03-31 00:59:59",
    "2024-03-31 02:30:00",
    "2024-03-30 12:00:00",
    "2024-10-27 00:30:00",
    "2024-10-27 01:30:00",
    "2024-10-27 02:30:00",
    "2024-03-10 02:30:00",
    "2024-11-03 01:30:00",
    "2024-11-03 05:45:10.5",
    "2024-01-31 23:59:59.999999",
    "2024-02-29 00:00:00",
    "2024-12-30 13:05:09.25",
    "2021-01-03 08:15:00",
    "1999-12-31 23:00:30.5",
]
_DAYS = ["2024-01-31", "2024-02-29", "2024-03-31", "2024-10-27", "2024-12-30", "2023-01-01", "2000-01-01", "1969-12-31"]
_NOTES = ["", " a b ", "a_b", "axb", "50% off", "Žluťoučký kůň", "Straße 12", "a,b,,c", "x\\y", "ab\ncd", "O'Neil"]
_NOTES += ["日本語", "e\u0301 😀", "İstanbul", '"null"']
_DETAILS = [
    {"channel": "web", "count": 2, "discount": 0.5, "items": [{"sku": "a", "n": 1}, {"sku": "b", "n": 3}]},
    {"channel": "shop", "count": -7, "gift": True, "address": {"city": "Plzeň", "zip": "301 00"}, "items": []},
    {"channel": "web", "gift": False, "discount": 12.25, "address": {"city": None}, "items": [{"sku": "a", "n": 2}]},
    {"channel": None, "a.b": 1, "0": "zero", "": 'a "b"\n', "paid": [1, "a", None]},
    {},
]
# Each column has a type and its values. NULL is added to the values, and each table also has the column `id`.
_COLUMNS: dict[str, dict[str, tuple[str, list[Any]]]] = {
    "orders": {
        "customer_id": ("INTEGER", [1, 1, 2, 3, 4, 5, 99]),
        "quantity": ("INTEGER", [1, 2, 3, 5, 7, -7, -1, 0, 12, 250]),
        "priority": ("SMALLINT", [1, 2, 3, 4]),
        "cents": ("BIGINT", [1, 99, 150, 250, -250, 1999, 123456, 3_000_000_001]),
        "price": ("DECIMAL(9, 2)", [0.5, 1.5, 2.5, -2.5, -0.05, 0, 19.9, 99.99, 100, 1234.55]),
        "rate": ("DECIMAL(7, 4)", [0.21, 0.125, -0.005, 1, 0.3333, 24.995]),
        # Sums of these binary fractions do not depend on the order of the rows.
        "weight": ("DOUBLE PRECISION", [0.5, 1.5, 2.5, -0.5, -3.5, 0.125, 0.0, 10.0, 1000.25]),
        "status": ("TEXT", ["new", "paid", "paid", "shipped", "Cancelled"]),
        "note": ("TEXT", _NOTES),
        "paid": ("BOOLEAN", [True, True, False]),
        "due": ("DATE", _DAYS),
        "shipped": ("TIMESTAMP", _TIMES),
        "created": ("TIMESTAMPTZ", [f"{time}+00:00" for time in _TIMES]),
        "details": ("JSON", _DETAILS),
        "tags": ("TEXT[]", [["gift"], ["sale", "gift"], [], ["a b", None, ""], ["ž", "a", "a"]]),
        "sizes": ("INTEGER[]", [[1, 2, 3], [2], [], [None, 1], [-7, 5, 5, 0]]),
    },
    "customers": {
        "name": ("TEXT", ["Ann Lee", "bob", "Čeněk Novák", "Dörte", "O'Neil", "ann_lee"]),
        "country": ("TEXT", ["CZ", "DE", "US"]),
        "email": ("TEXT", ["ann@example.com", "Bob@Example.org", "c_n@example.com", "d.7@mail.example.net"]),
        "joined": ("DATE", _DAYS),
    },
}
ROW_COUNTS = {"orders": 24, "customers": 7}


def definition(table: str) -> str:
    """Return the CREATE TABLE statement of a table."""
    columns = ", ".join(f"{name} {kind}" for name, (kind, _) in _COLUMNS[table].items())
    return f"CREATE TABLE {table} (id INTEGER, {columns})"


def rows(table: str) -> list[dict[str, Any]]:
    """Return a table's rows as JSON objects."""
    count = ROW_COUNTS[table]
    columns = {"id": list(range(1, count + 1))}
    for name, (_, values) in _COLUMNS[table].items():
        columns[name] = list(islice(cycle([None, *values]), count))
        random.Random(name).shuffle(columns[name])
    return [dict(zip(columns, row, strict=True)) for row in zip(*columns.values(), strict=True)]


def script() -> str:
    """Return the statements that create and fill all tables, in DuckDB or in PostgreSQL."""
    statements = []
    for table in ROW_COUNTS:
        statements.append(definition(table))
        statements += [f"INSERT INTO {table} VALUES ({', '.join(map(_literal, row.values()))})" for row in rows(table)]
    return ";".join(statements)


def _literal(value: Any) -> str:
    if value is None:
        return "NULL"
    if isinstance(value, list):
        return f"ARRAY[{', '.join(map(_literal, value))}]" if value else "ARRAY[]::INTEGER[]"
    if isinstance(value, dict):
        return _literal(json.dumps(value))
    return "'" + value.replace("'", "''") + "'" if isinstance(value, str) else str(value)

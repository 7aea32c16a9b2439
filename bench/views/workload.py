"""Generates the input of a view, and its expected result after each of three phases: warm-up, snapshot and changes."""

from __future__ import annotations

import random
import re
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import duckdb
import polars as pl

from bench.views.events import Table, batches
from bench.views.queries import QUERIES, TPCH

WARM_UP_ORDERS = 3_000
BATCH_BYTES = 1_000_000  # before compression, as in librdkafka

Change = tuple[str, str, int, int]  # the table, Debezium's operation, the row's number and its new version


class Phase(NamedTuple):
    """The number of changes in a phase, its record batches with their topics, and the view's rows after it."""

    changes: int
    batches: list[tuple[str, bytes]]
    expected: list[dict[str, Any]]


class Workload(NamedTuple):
    """A query of `QUERIES`, the tables that it reads, and its input."""

    query: str
    tables: list[Table]
    phases: list[Phase]


def generate(query: str, orders: int, side: str, trickle: int = 0) -> Workload:
    """Return a workload whose snapshot has this many orders.

    With `trickle`, a fourth phase inserts that many orders that are not cancelled, each in its own batch.
    """
    ends = [WARM_UP_ORDERS, WARM_UP_ORDERS + orders, WARM_UP_ORDERS + orders * 115 // 100]
    logs = _tpch_changes(*ends) if query in TPCH else _shop_changes(*ends[:2])
    database = _Database(query, ends)
    phases = [database.apply(log, side, BATCH_BYTES) for log in logs]
    if trickle:
        inserts = [("orders", "c", 10 * (ends[-1] + n) + 1, 0) for n in range(trickle)]
        phases.append(database.apply(inserts, side, batch_bytes=0))
    return Workload(query, database.tables, phases)


class _Database:
    """Turns changes into rows with the macros of `tables.sql`, and runs the query over the current rows."""

    def __init__(self, query: str, ends: list[int]) -> None:
        self._query = QUERIES[query]
        if query in TPCH:
            self._prefix = "tpch_"
        elif query == "wide":
            self._prefix = "wide_"
        else:
            self._prefix = ""
        self._log = pl.DataFrame(schema={"table": str, "op": str, "n": int, "v": int})
        self._duckdb = duckdb.connect()
        self._duckdb.execute(f"SET VARIABLE ends = {ends}; {Path(__file__).with_name('tables.sql').read_text()}")
        self.tables: list[Table] = []
        for name in re.findall(r"(?:FROM|JOIN) (\w+)", self._query):
            rows = self._rows(name, self._log)
            columns = dict(zip(rows.columns, map(str, rows.types), strict=True))
            self.tables.append(Table(name, columns, rows.columns[: 2 if name == "lineitem" else 1]))

    def apply(self, log: list[Change], side: str, batch_bytes: int) -> Phase:
        """Apply the changes of the tables that the query reads, and return them as a phase."""
        changes = pl.DataFrame(log, self._log.schema, orient="row")
        changes = changes.filter(pl.col("table").is_in([table.name for table in self.tables]))
        numbered = changes.with_columns(step=pl.int_range(pl.len()) + self._log.height)
        self._log = self._log.vstack(changes)
        encoded = []
        for table in self.tables:
            for part in numbered.filter(table=table.name).iter_slices(100_000):
                before = self._rows(table.name, part.with_columns(pl.col("v") - 1)).pl()
                after = self._rows(table.name, part).pl()
                encoded += [(table.name, batch) for batch in batches(table, part, before, after, side, batch_bytes)]
            current = self._log.filter(table=table.name).unique("n", keep="last").filter(pl.col("op") != "d")
            self._duckdb.register(table.name, self._rows(table.name, current).pl())
        return Phase(changes.height, encoded, self._duckdb.sql(self._query).pl().to_dicts())

    def _rows(self, table: str, changes: pl.DataFrame) -> duckdb.DuckDBPyRelation:
        self._duckdb.register("changes", changes)
        return self._duckdb.sql(f"FROM {self._prefix}{table}('changes')")


def _snapshot(table: str, begin: int, end: int) -> list[Change]:
    return [(table, "r", n, 0) for n in range(begin, end)]


def _shop_changes(warm_up_end: int, snapshot_end: int) -> list[list[Change]]:
    """Return the three phases of orders and customers. There are three changes for every ten orders."""
    chance = random.Random(0)
    new_numbers = count(snapshot_end)
    versions: dict[tuple[str, int], int] = {}

    def change(table: str, op: str, n: int) -> Change:
        versions[table, n] = versions.get((table, n), 0) + 1
        return table, op, n, versions[table, n]

    def changes(begin: int, end: int) -> Iterator[Change]:
        live = list(range(begin, end))
        for op in chance.choices(["u", "c", "d", "customer"], [60, 30, 9, 1], k=len(live) * 3 // 10):
            if op == "customer":
                yield change("customers", "u", chance.randrange(end // 10))
            elif op == "c":
                live.append(next(new_numbers))
                yield change("orders", op, live[-1])
            else:
                at = chance.randrange(len(live))
                live[at], live[-1] = live[-1], live[at]
                yield change("orders", op, live.pop() if op == "d" else live[-1])

    def snapshot(begin: int, end: int) -> list[Change]:
        return _snapshot("customers", begin // 10, end // 10) + _snapshot("orders", begin, end)

    warm_up = [*snapshot(0, warm_up_end), *changes(0, warm_up_end)]
    return [warm_up, snapshot(warm_up_end, snapshot_end), list(changes(warm_up_end, snapshot_end))]


def _tpch_changes(warm_up_end: int, snapshot_end: int, changes_end: int) -> list[list[Change]]:
    """Return the three phases of TPC-H. The last one deletes an old order for each order that it inserts."""

    def order(op: str, n: int) -> list[Change]:
        return [("orders", op, n, 0), *(("lineitem", op, 4 * n + line, 0) for line in range(4))]

    def snapshot(begin: int, end: int) -> list[Change]:
        parents = _snapshot("supplier", begin // 150, end // 150) + _snapshot("customer", begin // 10, end // 10)
        return parents + _snapshot("orders", begin, end) + _snapshot("lineitem", 4 * begin, 4 * end)

    warm_up = _snapshot("region", 0, 5) + _snapshot("nation", 0, 25) + snapshot(0, warm_up_end)
    warm_up += [change for n in range(warm_up_end // 10) for change in order("d", n)]
    replaced = enumerate(range(snapshot_end, changes_end), warm_up_end)
    refresh = [change for old, new in replaced for change in order("d", old) + order("c", new)]
    return [warm_up, snapshot(warm_up_end, snapshot_end), refresh]

"""A dashboard's grouped query over 100,000 changing rows: a view through Moldau's PostgreSQL port, against PostgreSQL.

On both sides, a thread changes 1,000 rows per second, and psycopg repeats the query. In Moldau, a running program
maintains the view. Every result must count all rows. After the last change of a round, the sums must be exact.
Each round measures both of the port's dialects, in alternating order.
"""

from __future__ import annotations

import json
import random
import sys
import threading
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median, quantiles

import psycopg
from confluent_kafka import Producer

from bench.applications import running
from bench.figures import Figure
from bench.rows import Measured, Scale
from bench.sides import ClientFailed, Side, Usage
from tests.support.apps.postgresql import PostgreSQL
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.wire.topic_admin import make_topic

PEER = "PostgreSQL on a table"
QUERY = "SELECT region, count(*), sum(cents) FROM sales GROUP BY region ORDER BY region"

_ROWS = 100_000
_REGIONS = 10
_PARTITIONS = 4
_CHANGED_ROWS = 50
_CHANGE_INTERVAL_S = 0.05
_PAUSES_S = 0.1, 0.2  # the pause varies, so that queries meet all phases of the program's commits
_PATIENCE_S = 90
_COLUMNS = "(id BIGINT PRIMARY KEY, region TEXT, cents BIGINT)"
_PROGRAM = f"""
CREATE TABLE orders {_COLUMNS};
CREATE MATERIALIZED VIEW sales AS SELECT id, region, cents FROM orders WHERE cents >= 0;
"""
_UPSERT = f"""
INSERT INTO sales SELECT id, 'region ' || mod(id, {_REGIONS}), cents FROM unnest(%s::int8[], %s::int8[]) t (id, cents)
ON CONFLICT (id) DO UPDATE SET cents = excluded.cents
"""
_NAMES = {
    "duckdb": "grouped query over 100,000 changing rows",
    "postgres": "grouped query over 100,000 changing rows, in PostgreSQL's dialect",
}
_FIGURES = {
    dialect: tuple(Figure(f"{name}: {statistic}", "ms", "page-cache", against=PEER) for statistic in ("median", "p90"))
    for dialect, name in _NAMES.items()
}


@dataclass
class _Sales:
    """The rows of one side. `write` stores amounts by row id, and `cents` has the amounts that were written."""

    url: str
    write: Callable[[Mapping[int, int]], object]
    cents: list[int] = field(default_factory=lambda: list(range(_ROWS)))

    def change_until(self, stopped: threading.Event, seed: int) -> None:
        rng = random.Random(seed)
        while not stopped.wait(_CHANGE_INTERVAL_S):
            changes = {row: rng.randrange(10_000) for row in rng.sample(range(_ROWS), _CHANGED_ROWS)}
            self.write(changes)
            for row, cents in changes.items():
                self.cents[row] = cents

    def wait_for_exact_result(self) -> None:
        """Repeat the query until it shows all changes. Raise ClientFailed if that takes too long."""
        expected = [(f"region {n}", _ROWS // _REGIONS, sum(self.cents[n::_REGIONS])) for n in range(_REGIONS)]
        deadline_s = time.monotonic() + _PATIENCE_S
        while time.monotonic() < deadline_s:
            with suppress(psycopg.Error), psycopg.connect(self.url, autocommit=True) as client:
                if client.execute(QUERY).fetchall() == expected:
                    return
            time.sleep(0.2)
        raise ClientFailed(f"{self.url} has not returned the sums of the written rows")


class SqlDashboard:
    """The servers are started once, and stopped after the last round."""

    name = "sql-dashboard"
    own_brokers = True
    figures = _FIGURES["duckdb"] + _FIGURES["postgres"]

    def __init__(self) -> None:
        self._stack = ExitStack()
        self._sales: dict[str, _Sales] = {}

    def warm_up(self, side: Side, scale: Scale) -> None:
        sales = self._start_postgresql() if side.name == "peer" else self._start_moldau(side.broker.directory)
        self._sales[side.name] = sales
        sales.write(dict(enumerate(sales.cents)))
        sales.wait_for_exact_result()
        if side.name == "peer":
            with psycopg.connect(sales.url, autocommit=True) as client:
                client.execute("VACUUM ANALYZE sales")
        self.measure(side, scale, -1)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        seconds = 2.5 * scale.seconds
        values = {}
        for turn, dialect in enumerate(sorted(_FIGURES, reverse=round_number % 2 == 1)):
            times_ms = self._query_times_ms(side, dialect, seconds, seed=2 * round_number + turn)
            median_figure, p90_figure = _FIGURES[dialect]
            values[median_figure] = median(times_ms)
            values[p90_figure] = quantiles(times_ms, n=10)[-1]
        return Measured(values, Usage(len(_FIGURES) * seconds, 0.0))

    def close(self) -> None:
        self._stack.close()

    def _query_times_ms(self, side: Side, dialect: str, seconds: float, seed: int) -> list[float]:
        """Repeat the query while rows change, and return the duration of each repetition."""
        sales = self._sales[side.name]
        stopped = threading.Event()
        rng = random.Random(seed)
        times_ms = []
        with psycopg.connect(sales.url, autocommit=True) as client, ThreadPoolExecutor(1) as thread:
            client.execute(f"SET moldau.dialect = {dialect}")  # this has no effect in PostgreSQL
            changing = thread.submit(sales.change_until, stopped, seed)
            end_s = time.monotonic() + seconds
            try:
                while time.monotonic() < end_s or len(times_ms) < 10:
                    time.sleep(rng.uniform(*_PAUSES_S))
                    started_s = time.perf_counter()
                    rows = client.execute(QUERY).fetchall()
                    times_ms.append(1000 * (time.perf_counter() - started_s))
                    if sum(count for _, count, _ in rows) != _ROWS:
                        raise ClientFailed(f"{side.name} has not counted {_ROWS:,} rows: {rows}")
            finally:
                stopped.set()
            changing.result()
        sales.wait_for_exact_result()
        return times_ms

    def _start_postgresql(self) -> _Sales:
        server = PostgreSQL()
        self._stack.callback(server.stop)
        url = server.emptied()
        writer = self._stack.enter_context(psycopg.connect(url, autocommit=True))
        writer.execute(f"CREATE TABLE sales {_COLUMNS}")
        return _Sales(url, lambda changes: writer.execute(_UPSERT, [list(changes), list(changes.values())]))

    def _start_moldau(self, place: Path) -> _Sales:
        """Start a broker, the view's program and the PostgreSQL port."""
        bootstrap = self._stack.enter_context(MoldauBroker(place, {"moldau.durability": "page-cache"})).bootstrap
        make_topic(bootstrap, "orders", _PARTITIONS)
        program = place / "shop.sql"
        address = f"127.0.0.1:{free_port()}"
        program.write_text(_PROGRAM)
        for arguments in (["streams", "run", str(program)], ["sql", "--listen", address]):
            command = [sys.executable, "-m", "moldau", *arguments, "-b", bootstrap]
            self._stack.enter_context(running(command, place / f"{arguments[0]}.log"))
        producer = Producer({"bootstrap.servers": bootstrap, "partitioner": "murmur2_random", "log_level": 0})

        def write(changes: Mapping[int, int]) -> None:
            for row, cents in changes.items():
                producer.produce("orders", json.dumps({"region": f"region {row % _REGIONS}", "cents": cents}), str(row))
            producer.flush()

        return _Sales(f"postgresql://dashboard@{address}/moldau", write)

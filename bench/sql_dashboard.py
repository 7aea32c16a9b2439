"""A dashboard's grouped query over 100,000 changing rows: a view through Moldau's PostgreSQL port, against PostgreSQL.

On both sides, a thread changes 1,000 rows per second, and psycopg repeats the query. In Moldau, a running program
maintains the view. Every result must count all rows. After the last change of a round, the sums must be exact.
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

_ROWS, _REGIONS, _PARTITIONS = 100_000, 10, 4
_CHANGED_ROWS, _CHANGE_INTERVAL_S = 50, 0.05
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
    figures = (
        Figure("grouped query over 100,000 changing rows: median", "ms", "page-cache", against=PEER),
        Figure("grouped query over 100,000 changing rows: p90", "ms", "page-cache", against=PEER),
    )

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
        sales, stopped, rng = self._sales[side.name], threading.Event(), random.Random(round_number)
        times_ms, seconds = [], 2.5 * scale.seconds
        with psycopg.connect(sales.url, autocommit=True) as client, ThreadPoolExecutor(1) as thread:
            changing, end_s = thread.submit(sales.change_until, stopped, round_number), time.monotonic() + seconds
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
        values = median(times_ms), quantiles(times_ms, n=10)[-1]
        return Measured(dict(zip(self.figures, values, strict=True)), Usage(seconds, 0.0))

    def close(self) -> None:
        self._stack.close()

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
        program, address = place / "shop.sql", f"127.0.0.1:{free_port()}"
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

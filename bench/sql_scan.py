"""A grouped count over JSON records: `moldau sql` on a topic, against DuckDB on the same lines in a file.

Each side is a new process, whose start is part of its time.
"""

from __future__ import annotations

import re
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

from confluent_kafka import Producer

from bench.figures import Figure
from bench.rows import Measured, Scale
from bench.sides import ClientFailed, Side, Usage
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.wire.topic_admin import make_topic

PEER = "DuckDB on a file"
QUERY = "SELECT severity, count(*) AS n FROM logs GROUP BY ALL"

_PARTITIONS = 4
_SEVERITIES = (b"info", b"info", b"debug", b"info", b"warning", b"info", b"error")
_LINE = (
    b'{"time":"2026-01-01T10:%02d:%02d.%03dZ","host":"web-%d","severity":"%s","status":%d,"ms":%d.5,'
    b'"message":"GET /items/%d completed"}'
)
_DUCKDB = """
import duckdb, json, sys
duckdb.sql("SET enable_progress_bar = false")
for severity, n in duckdb.sql(sys.argv[1]).fetchall():
    print(json.dumps({"severity": severity, "n": n}))
"""


class SqlScan:
    name = "sql-scan"
    own_brokers = True
    figures = (
        Figure("grouped count of JSON records: time", "s", "page-cache", against=PEER),
        Figure("grouped count of JSON records: peak memory", "MB", "page-cache", against=PEER),
    )

    def warm_up(self, side: Side, scale: Scale) -> None:
        if side.name == "peer":
            _file(side).parent.mkdir(parents=True, exist_ok=True)
            with _file(side).open("wb") as file:
                file.writelines(line + b"\n" for line in lines(_count(scale)))
        else:
            with _broker(side) as broker:
                fill_topic(broker.bootstrap, _count(scale))
        self.measure(side, scale, -1)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        if side.name == "peer":
            return self._run(["-c", _DUCKDB, QUERY.replace("logs", f"'{_file(side)}'")], scale)
        with _broker(side) as broker:
            return self._run(["-m", "moldau", "sql", "-b", broker.bootstrap, "--output", "json", QUERY], scale)

    def _run(self, arguments: list[str], scale: Scale) -> Measured:
        started = time.monotonic()
        peak_kb = 0
        with subprocess.Popen([sys.executable, *arguments], stdout=subprocess.PIPE, text=True) as process:
            while process.poll() is None:
                with suppress(OSError, IndexError):  # it has just ended
                    peak_kb = int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[0])
                time.sleep(0.02)
            seconds = time.monotonic() - started
            output = process.communicate()[0]
        if process.returncode or sum(map(int, re.findall(r'"n": ?(\d+)', output))) != _count(scale):
            raise ClientFailed(f"the query has not counted {_count(scale):,} records: {output}")
        return Measured(dict(zip(self.figures, (seconds, peak_kb * 1024 / 1e6), strict=True)), Usage(seconds, 0.0))


def lines(count: int) -> Iterator[bytes]:
    for number in range(count):
        clock = number // 60_000 % 60, number // 1000 % 60, number % 1000
        yield _LINE % (*clock, number % 50, _SEVERITIES[number % 7], 200 + number % 4 * 100, number % 997, number)


def fill_topic(bootstrap: str, count: int) -> None:
    make_topic(bootstrap, "logs", _PARTITIONS)
    producer = Producer({"bootstrap.servers": bootstrap, "linger.ms": 50})
    for number, line in enumerate(lines(count), 1):
        producer.produce("logs", line)
        if number % 50_000 == 0 or number == count:
            producer.flush()


def _count(scale: Scale) -> int:
    """Ten million in a full run."""
    return scale.bulk_bytes // 100


def _file(side: Side) -> Path:
    return side.broker.directory / "logs.json"


def _broker(side: Side) -> MoldauBroker:
    return MoldauBroker(side.broker.directory, {"moldau.durability": "page-cache"})

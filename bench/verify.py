"""The rows of `moldau connect verify`: a million equal rows of PostgreSQL, with a copy in PostgreSQL or MariaDB.

The peer is the first step of a comparison by hand: the databases' own clients export both tables in key order.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from bench.figures import Figure
from bench.rows import Measured, Row, Scale
from bench.sides import ClientFailed, Side, Usage
from tests.support.apps.mariadb import MariaDB
from tests.support.apps.postgres_capture import CONNECTOR_CLASS, Database
from tests.support.apps.postgresql import PostgreSQL

PEER = "exports of both tables"
_ROWS = 1_000_000
_POSTGRESQL = """
CREATE TABLE orders (id int8 PRIMARY KEY, customer text, amount numeric(12,2), at timestamptz, note text);
INSERT INTO orders SELECT id, 'customer-' || id % 100000, id % 100000 / 100.0, to_timestamp(1700000000 + id / 4.0),
    repeat('n', 28) || md5(id::text)
FROM generate_series(1, {rows}) id
"""
_MARIADB = (
    "CREATE TABLE orders (id bigint PRIMARY KEY, customer text, amount decimal(65,2), at datetime(6), note text)",
    "SET time_zone = '+00:00', sql_log_bin = 0",
    "INSERT INTO orders SELECT seq, CONCAT('customer-', seq % 100000), seq % 100000 / 100, "
    "FROM_UNIXTIME(1700000000 + seq / 4), CONCAT(REPEAT('n', 28), MD5(seq)) FROM seq_1_to_{rows}",
)
_EXPORT = "SELECT * FROM orders ORDER BY id"


class Verify:
    """The databases are filled once, and stopped after the last round."""

    own_brokers = True

    def __init__(self, target: str) -> None:
        self.name = f"connect-verify-{target.lower()}"
        self._target = target
        self.figures = (
            Figure(f"verify, copy in {target}: time for a million rows", "s", "page-cache", against=PEER),
            Figure(f"verify, copy in {target}: peak memory", "MB", "page-cache", against=PEER),
        )
        self._stack = ExitStack()
        self._commands: dict[str, list[list[str]]] = {}  # by side

    def warm_up(self, side: Side, scale: Scale) -> None:
        if not self._commands:
            self._rows = _ROWS * scale.bulk_bytes // Scale().bulk_bytes
            self._prepare(side.broker.directory.parent)
        self.measure(side, scale, -1)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        begun = time.monotonic()
        peak_bytes = max(map(_peak_bytes, self._commands[side.name]))
        elapsed = time.monotonic() - begun
        values = (elapsed * _ROWS / self._rows, peak_bytes / 1e6)
        return Measured(dict(zip(self.figures, values, strict=True)), Usage(elapsed, 0.0))

    def close(self) -> None:
        self._stack.close()

    def _postgresql(self) -> tuple[Database, list[str]]:
        """A filled database, and the command that exports its table."""
        server = PostgreSQL()
        self._stack.callback(server.stop)
        database = Database(server)
        self._stack.callback(database.connection.close)
        database.run(_POSTGRESQL.format(rows=self._rows), "VACUUM ANALYZE orders", "CHECKPOINT")
        address = f"postgresql://postgres@127.0.0.1:{server.port}/postgres"
        return database, ["psql", "-X", address, "-c", f"COPY ({_EXPORT}) TO STDOUT"]

    def _mariadb(self) -> tuple[str, list[str]]:
        server = MariaDB()
        self._stack.callback(server.stop)
        server.execute(*(statement.format(rows=self._rows) for statement in _MARIADB))
        client = ["mariadb", "--no-defaults", "--quick", "-h127.0.0.1", f"-P{server.port}", f"-u{server.user}"]
        url = f"jdbc:mysql://127.0.0.1:{server.port}/{server.database}?user={server.user}"
        return url, [*client, server.database, "-e", _EXPORT]

    def _prepare(self, place: Path) -> None:
        source, export = self._postgresql()
        if self._target == "MariaDB":
            url, export_copy = self._mariadb()
        else:
            copy, export_copy = self._postgresql()
            url = f"jdbc:postgresql://127.0.0.1:{copy.server.port}/postgres?user=postgres"
        configs = {
            "capture": {**source.settings, "connector.class": CONNECTOR_CLASS},
            "sink": {
                "connector.class": "io.confluent.connect.jdbc.JdbcSinkConnector",
                "connection.url": url,
                "topics": "db.public.orders",
                "table.name.format": "orders",
                "insert.mode": "upsert",
                "pk.mode": "record_key",
            },
        }
        place.mkdir(parents=True, exist_ok=True)
        for name, config in configs.items():
            (place / f"{name}.json").write_text(json.dumps({"name": name, "config": config}))
        verify = [sys.executable, "-m", "moldau", "connect", "verify", *(f"{place}/{name}.json" for name in configs)]
        self._commands = {"moldau": [verify], "peer": [export, export_copy]}


def _peak_bytes(command: Sequence[str]) -> int:
    """Run a command. The peak in its resource usage would include the memory of this process."""
    peak_kb = 0
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        while process.poll() is None:
            with suppress(OSError):
                if line := re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{process.pid}/status").read_text()):
                    peak_kb = int(line[1])
            time.sleep(0.02)
    if process.returncode:
        raise ClientFailed(f"{command!r} exited with {process.returncode}")
    return peak_kb * 1024


def verify_rows() -> list[Row]:
    return [Verify("PostgreSQL"), Verify("MariaDB")]

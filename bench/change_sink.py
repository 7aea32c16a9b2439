"""The row of the SQL sink for change events: a captured table into PostgreSQL, beside a plain Python loop.

Moldau's capture fills the topic once, with its default settings: a snapshot of 300,000 orders, then 90,000 changes.
Of these, 60 % are updates, 30 % inserts and 10 % deletes. The first tenth of the topic is not measured. After each run,
the copy must equal the source table.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path

import psycopg
from confluent_kafka import Consumer, TopicPartition

from bench.applications import PATIENCE_S, ROOT, running, steady
from bench.connect import _moldau_connect
from bench.figures import Better, Figure
from bench.rows import Measured, Scale
from bench.sides import ClientFailed, Side
from tests.support.apps.postgres_capture import CONNECTOR_CLASS, SERVER_SETTINGS, Database
from tests.support.apps.postgresql import PostgreSQL
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.ports import free_port
from tests.support.wire.topic_admin import make_topic

PEER = "a loop with confluent-kafka and psycopg's executemany"
_ORDERS = 300_000
_TOPIC = "db.public.orders"
_TABLE = "CREATE TABLE orders (id bigint PRIMARY KEY, customer_id int, cents bigint, status text, note text)"
_INSERT = "INSERT INTO orders SELECT n, n % 100000, n % 9973, 'new', md5(n::text)"
_CHANGES = """
DO $$ DECLARE chosen bigint; BEGIN PERFORM setseed(0); FOR n IN {orders} + 1..{orders} * 13 / 10 LOOP
    chosen = ceil(random() * {orders});
    IF n % 10 = 0 THEN DELETE FROM orders WHERE id = chosen;
    ELSIF n % 10 <= 3 THEN {insert};
    ELSE UPDATE orders SET cents = cents + 1, status = 'paid' WHERE id = chosen;
    END IF;
    IF n % 100 = 0 THEN COMMIT; END IF;
END LOOP; END $$
"""
_CHECKSUM = "SELECT count(*), sum(hashtextextended(orders::text, 0)) FROM orders"


class ChangesToSql:
    """The database and the broker are started once, and stopped after the last round."""

    name = "connect-changes"
    own_brokers = True

    def __init__(self) -> None:
        title = "change events to PostgreSQL: rate per CPU second"
        self.figures = (Figure(title, "records/s", "page-cache", Better.HIGHER, PEER),)
        self._stack = ExitStack()
        self._end_offset = 0
        self._runs = 0

    def warm_up(self, side: Side, scale: Scale) -> None:
        """Fill the topic. Each round's first tenth warms up its own process."""
        if not self._end_offset:
            self._capture(side.broker.directory.parent / "changes", _ORDERS * scale.bulk_bytes // Scale().bulk_bytes)

    def measure(self, side: Side, scale: Scale, round_number: int) -> Measured:
        self._runs += 1
        url = self._server.emptied()
        if side.name == "peer":
            offsets = "loop_offsets"
            command = [sys.executable, "-m", "bench.peers.change_loop", self._broker.bootstrap, _TOPIC, url]
        else:
            offsets = f"moldau_connect_offsets WHERE topic = '{_TOPIC}'"
            sink = {
                "name": f"copy-{self._runs}",
                "connector.class": "io.debezium.connector.jdbc.JdbcSinkConnector",
                "connection.url": f"jdbc:{url}",
                "topics": _TOPIC,
                "collection.name.format": "orders",
                "insert.mode": "upsert",
                "primary.key.mode": "record_key",
                "delete.enabled": "true",
            }
            command = list(self._worker(sink))
        with psycopg.connect(url, autocommit=True) as database:

            def stored_offset() -> int:
                try:
                    return database.execute(f"SELECT max(next_offset) FROM {offsets}").fetchall()[0][0] or 0
                except psycopg.errors.UndefinedTable:
                    return 0

            database.execute(_TABLE)
            with running(command, self._place / f"{side.name}.log") as process:
                records, used = steady(process, stored_offset, self._end_offset, 0.1)
            if database.execute(_CHECKSUM).fetchall() != self._checksum:
                raise ClientFailed(f"the table that {side.name} wrote differs from the source table")
        return Measured({self.figures[0]: records / used.cpu_seconds}, used)

    def close(self) -> None:
        self._stack.close()

    def _worker(self, connector: dict[str, str]) -> Sequence[str]:
        """Return the command that runs a connector in a worker with default settings."""
        worker = {"bootstrap.servers": self._broker.bootstrap, "listeners": f"http://127.0.0.1:{free_port()}"}
        return _moldau_connect(self._place, worker, connector)

    def _capture(self, place: Path, orders: int) -> None:
        """Capture the snapshot and the changes into the topic, and remember the source table's checksum."""
        place.mkdir(parents=True, exist_ok=True)
        self._place, self._server = place, PostgreSQL(settings=SERVER_SETTINGS)
        self._stack.callback(self._server.stop)
        self._broker = self._stack.enter_context(MoldauBroker(place, {"moldau.durability": "page-cache"}))
        make_topic(self._broker.bootstrap, _TOPIC)
        source = Database(self._server)
        capture = [*self._worker({"name": "capture", "connector.class": CONNECTOR_CLASS, **source.settings}), "--once"]
        snapshot = f"{_TABLE}; {_INSERT} FROM generate_series(1, {orders}) n"
        with source.connection:
            for statement in (snapshot, _CHANGES.format(orders=orders, insert=_INSERT)):
                source.run(statement)
                done = subprocess.run(capture, cwd=ROOT, capture_output=True, timeout=PATIENCE_S, check=False)
                if done.returncode:
                    raise ClientFailed(f"the capture ended with {done.returncode}: {done.stderr.decode()}")
            self._checksum = source.run(_CHECKSUM)
        Database(self._server).connection.close()  # This drops the slot and the publication.
        with closing(Consumer({"bootstrap.servers": self._broker.bootstrap, "group.id": "ends"})) as consumer:
            # The topic ends with a transaction marker, whose offset neither side stores.
            self._end_offset = consumer.get_watermark_offsets(TopicPartition(_TOPIC, 0), 30)[1] - 1

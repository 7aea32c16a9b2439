"""A program of an earlier release continues from its state and its repartition topics, without its consumed input."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections import Counter
from pathlib import Path
from random import Random
from typing import Any

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from tests.streams.brokers import small_broker
from tests.support.brokers.earlier_releases import RELEASES, REPOSITORY, source_of
from tests.support.scale import only_in_prove
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = [pytest.mark.external, pytest.mark.old_defaults]

SIZES = {"customers": 200, "orders": 3000}
BEFORE_0_6 = RELEASES[: RELEASES.index("af202eb6b")]
# From 0.6 on, a program empties its repartition topics before it reads more input. It then depends on timing which of
# them have records together, so the test waits for only one.
JOIN_TOPIC = "shop-revenue-join-repartition"
PROGRAM = '''
import sys
from importlib.util import find_spec

from msgspec import Struct

from moldau.streams import App
from moldau.streams.runtime.session import WorkerSession

class Order(Struct):
    customer: int
    cents: int

class Customer(Struct):
    region: str

app = App("shop", bootstrap_servers=sys.argv[1])
app.sql("""
    CREATE TABLE orders (id BIGINT PRIMARY KEY, customer BIGINT, cents BIGINT) WITH (changes = 'debezium');
    CREATE TABLE customers (id BIGINT PRIMARY KEY, region TEXT) WITH (changes = 'debezium');
    CREATE MATERIALIZED VIEW revenue AS
        SELECT region, sum(cents) AS cents FROM orders JOIN customers ON customer = customers.id GROUP BY region
""")
orders = app.table("python-orders", value=Order, changes="debezium")
customers = app.table("python-customers", value=Customer, changes="debezium")
orders.join(customers, on="customer", name="placed").to("placed")

def commit_and_pause(session, commit=WorkerSession.commit):
    has_committed = commit(session)
    print(flush=True)
    input()
    return has_committed

if is_old := sys.argv[2] == "old":
    sys.modules["numba"] = None  # The test should not wait for the compilation of the release's kernels.
    WorkerSession.commit = commit_and_pause
    if find_spec("moldau.streams.engine.handover"):
        # From 0.6 on, only rows for other processes use the repartition topics. Treat all rows as such.
        from moldau.streams.engine.handover import Handover
        Handover.local = lambda handover, topic: set()
app.run(http="", once=not is_old)
'''


class Shop:
    """Changes the rows of two tables at random, and writes the change events to the topics of both joins."""

    def __init__(self, connection: Connection) -> None:
        self.rows: dict[str, dict[int, Any]] = {table: {} for table in SIZES}
        self._producer = connection.producer({})
        self._random = Random(0)

    def change(self, share: float) -> None:
        """Write or delete this share of each table's keys."""
        pick = self._random.randrange
        for table, size in SIZES.items():
            for key in self._random.sample(range(size), int(size * share)):
                order = {"customer": pick(SIZES["customers"]), "cents": pick(1000)}
                customer = {"region": f"r{pick(9)}"}
                written = order if table == "orders" else customer
                row = self.rows[table][key] = written if pick(10) else None
                event = {"op": "u" if row else "d", "source": {"table": table}, "after": row and {"id": key} | row}
                for topic in table, f"python-{table}":
                    self._producer.produce(topic, json.dumps(event), json.dumps({"id": key}))
        assert self._producer.flush(30) == 0

    def joined(self) -> dict[str, Any]:
        orders = self.rows["orders"]
        customers = self.rows["customers"]
        pairs = ((key, order, customers[order["customer"]]) for key, order in orders.items() if order)
        return {str(key): order | customer for key, order, customer in pairs if customer}


def latest_rows(connection: Connection, topic: str) -> dict[str, Any]:
    with BulkReader(connection) as reader:
        latest = {(record.key or b"").decode(): record.value for _, record in reader.whole_topic(topic, 60)}
    return {key: json.loads(value) for key, value in latest.items() if value}


def waiting_records(connection: Connection, admin: Admin) -> dict[str, int]:
    """Return the number of records that the program has not consumed, for each of its repartition topics."""
    offsets = admin.committed("shop")
    topics = {topic for topic, _ in offsets if topic.endswith("-repartition")}
    assert topics
    with BulkReader(connection) as reader:
        return {
            topic: sum(
                record.offset >= offsets[topic, partition] for partition, record in reader.whole_topic(topic, 60)
            )
            for topic in topics
        }


# Release 0.4 (02a73a0ec) was the first with SQL views, and its joins must be converted.
@pytest.mark.parametrize("release", ["02a73a0ec", *only_in_prove(*RELEASES[4:-1]), RELEASES[-1]])
def test_joins_of_captured_tables_continue_after_a_kill_of_an_earlier_release(tmp_path: Path, release: str) -> None:
    (tmp_path / "shop.py").write_text(PROGRAM)
    inputs = [*SIZES, *(f"python-{table}" for table in SIZES)]
    with small_broker(tmp_path / "broker") as broker:
        connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        for topic in (*inputs, "placed"):
            make_topic(connection.bootstrap, topic, 2)
        shop = Shop(connection)
        admin = Admin(connection)
        command = [sys.executable, str(tmp_path / "shop.py"), connection.bootstrap]
        environment = os.environ | {"XDG_STATE_HOME": str(tmp_path), "PYTHONPATH": str(REPOSITORY)}
        released = environment | {"PYTHONPATH": str(source_of(release, tmp_path))}

        shop.change(1)
        with subprocess.Popen([*command, "old"], 0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=released) as old:

            def is_ready_for_kill() -> bool:
                """Let the program commit once more. Return whether it has results, and more work for its steps."""
                assert old.stdin
                assert old.stdout
                assert old.stdout.readline(), "the program has ended"
                has_results = all(latest_rows(connection, topic) for topic in ("revenue", "placed"))
                waiting = waiting_records(connection, admin)
                awaited = waiting if release in BEFORE_0_6 else [JOIN_TOPIC]
                if has_results and all(waiting[topic] for topic in awaited):
                    return True
                shop.change(0.03)
                old.stdin.write(b"\n")
                return False

            try:
                wait_until(is_ready_for_kill)
            finally:
                old.kill()
        admin.delete_records({place: offset for place, offset in admin.committed("shop").items() if place[0] in inputs})
        shop.change(0.3)
        subprocess.run([*command, "new"], env=environment, check=True)

        assert latest_rows(connection, "placed") == shop.joined()
        revenue = Counter[str]()
        for row in shop.joined().values():
            revenue[row["region"]] += row["cents"]
        assert {row["region"]: row["cents"] for row in latest_rows(connection, "revenue").values()} == revenue

"""Programs and queries continue from the topics of a capture and a SQL program of release 0.6 (af202eb6b).

That release captured PostgreSQL's table `orders (id int PRIMARY KEY, seller text, price numeric(9, 2))` into two
partitions, in these steps:

1. The snapshot had the rows `(1, 'ann', 1.25)`, `(2, 'ann', 2)` and `(3, 'bob', 4)`.
2. `program` ran.
3. `price` was renamed to `amount`. One transaction deleted order 1, and gave order 2 to Bob.
4. The next transaction inserted `(4, 'ann', 8)` and `(5, 'eva', 16)`. The connector stopped between these two rows.

The sample has the cuts, the table's declaration, the program's pinned columns, and the state of a direct view.
"""

import json
from contextlib import closing
from decimal import Decimal
from pathlib import Path

import pytest

from moldau import sql, streams
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.connect.runtime.source.cuts import CutTracker
from tests.streams.brokers import small_broker
from tests.support.apps.connect_cluster import committed_records
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.samples import KEEP_OFFSETS, KEEP_RECORDS, unpack_sample

pytestmark = [pytest.mark.essential, pytest.mark.old_defaults]

ORDERS = "shop.public.orders"
CUTS = "__moldau-cuts.shop.capture"
# The sample has the program's fingerprints, so the program must not be edited.
SCRIPT = f"""
CREATE TABLE orders WITH (topic = '{ORDERS}', changes = 'debezium');
CREATE MATERIALIZED VIEW revenue AS SELECT seller, sum(price) AS total, count(*) AS n FROM orders GROUP BY seller;
"""


def program(bootstrap, directory):
    # The wait for the open transaction counts from its cut, which gets older.
    settings = {"state.dir": str(directory / "state"), "moldau.cuts.timeout.ms": str(10**13)}
    app = streams.App("sales", bootstrap_servers=bootstrap, settings=settings)
    app.sql(SCRIPT)
    return app


@pytest.fixture
def connection(tmp_path):
    unpack_sample(Path(__file__).with_name("capture_af202eb6b.tar.xz"), tmp_path)
    with small_broker(tmp_path / "data", KEEP_OFFSETS | KEEP_RECORDS) as broker:
        yield Connection.build(f"{broker.host}:{broker.port}", "")


def revenue(connection):
    latest = dict(committed_records(connection, "revenue"))
    return {key.decode(): tuple(json.loads(value).values()) for key, value in latest.items() if value}


def finish_the_transaction(connection):
    """Write the missing row, and a cut that continues the release's last one."""
    with BulkReader(connection) as reader:
        (fourth,) = (record for _, record in reader.whole_topic(ORDERS, 60) if record.key == b'{"id":4}')
    event = {"op": "c", "source": {"table": "orders"}, "after": {"id": 5, "seller": "eva", "amount": 16}}
    # The headers say that the column was renamed.
    produce(connection, ORDERS, [ProducerRecord(json.dumps(event), key='{"id":5}', headers=list(fourth.headers))])
    with closing(CutTracker(connection, CUTS, [ORDERS])) as tracker:
        tracker.resume(knows_all_topics=True)
        produce(connection, CUTS, [ProducerRecord(tracker.next_cut(None, is_whole=True))])


def test_a_program_of_0_6_continues_with_whole_transactions(tmp_path, connection):
    admin = Admin(connection)
    # Without the consumed records, the results need the stored state.
    admin.delete_records({place: offset for place, offset in admin.committed("sales").items() if place[0] == ORDERS})
    assert revenue(connection) == {"ann": ("ann", 3.25, 2), "bob": ("bob", 4, 1)}

    program(connection.bootstrap, tmp_path).run(http="", once=True)
    assert revenue(connection) == {"bob": ("bob", 6, 2)}

    finish_the_transaction(connection)
    program(connection.bootstrap, tmp_path).run(http="", once=True)
    assert revenue(connection) == {"ann": ("ann", 8, 1), "bob": ("bob", 6, 2), "eva": ("eva", 16, 1)}


def test_a_table_that_0_6_declared_has_its_types_and_current_rows(connection):
    with sql.connect(connection.bootstrap) as database:
        rows = database.query("SELECT id, seller, amount, typeof(amount) FROM shop.orders ORDER BY id").rows()
    assert rows == [
        (2, "bob", Decimal("2.00"), "DECIMAL(9,2)"),
        (3, "bob", Decimal("4.00"), "DECIMAL(9,2)"),
        (4, "ann", Decimal("8.00"), "DECIMAL(9,2)"),
    ]

"""A program of release 0.5 (8e0d02014) continues from its topics. The tests check only what its users see.

That release ran `program` on `BEFORE`, with three partitions in each input topic. The broker is a mirror that was
promoted by force, after which the program was rebuilt. The input records were then deleted, so the results below need
the stored state. The sample has the manifest, offsets with epochs, the views' declarations, the pages of joins, of a
lookup and of a condition on `now()`, a `sent` changelog, an open window, and the local snapshots. The changelogs
keep their tombstones for a hundred years, so that the snapshots do not expire.
"""

import json
import os
import shutil
from datetime import timedelta
from decimal import Decimal
from itertools import groupby
from operator import itemgetter
from pathlib import Path

import msgspec
import pytest

from moldau import sql, streams
from moldau.client.config import Connection
from tests.streams.brokers import small_broker
from tests.support.apps.connect_cluster import committed_records, committed_values
from tests.support.clients.producing import ProducerRecord, produce
from tests.support.samples import KEEP_OFFSETS, unpack_sample

pytestmark = [pytest.mark.essential, pytest.mark.old_defaults]

SAMPLE = Path(__file__).with_name("program_8e0d02014.tar.xz")
# The sample has the program's fingerprints, so the program must not be edited.
SCRIPT = """
CREATE TABLE orders (id BIGINT PRIMARY KEY, customer TEXT, amount DECIMAL(8, 2)) WITH (changes = 'debezium');
CREATE TABLE customers (name TEXT PRIMARY KEY, region TEXT, expires DATE);
CREATE TABLE calls (customer TEXT);
CREATE MATERIALIZED VIEW revenue AS
    SELECT region, sum(amount) AS total, max(amount) AS largest
    FROM orders LEFT JOIN customers ON customer = name AND (amount > 1 OR region = 'east') GROUP BY region;
CREATE MATERIALIZED VIEW members AS SELECT name, region FROM customers WHERE expires > current_date;
CREATE MATERIALIZED VIEW callers AS
    SELECT customer, region FROM calls JOIN customers FOR SYSTEM_TIME AS OF proctime() AS c ON customer = c.name;
"""


class Item(msgspec.Struct):
    shop: str
    cents: int


class Shop(msgspec.Struct):
    city: str


class Visit(msgspec.Struct):
    page: str
    at: int


def converted(item: Item) -> Item:
    return Item(item.shop, item.cents * int(os.environ["EXCHANGE_RATE"]))


def program(bootstrap, directory):
    app = streams.App("shop", bootstrap_servers=bootstrap, settings={"state.dir": str(directory / "state")})
    app.sql(SCRIPT)
    items = app.table("items", value=Item)
    items.map(converted).group_by("shop").aggregate("stock", cents=streams.sum("cents")).to("stock")
    items.join(app.table("shops", value=Shop), on="shop", name="offers").to("offers")
    visits = app.stream("visits", value=Visit, timestamp="at").group_by("page")
    visits.window(streams.tumbling(timedelta(minutes=1)), emit="update").aggregate("hits", n=streams.count()).to("hits")
    return app


def order(id, customer=None, amount=None):
    """Return the change event that writes an order, or that deletes it if it has no customer."""
    row = customer and {"id": id, "customer": customer, "amount": amount}
    return "orders", json.dumps({"id": id}), {"op": "u" if row else "d", "source": {"table": "orders"}, "after": row}


def customer(name, region, expires="2200-01-01"):
    return "customers", name, {"region": region, "expires": expires}


VISITS = [("visits", name, Visit("/", 1_700_000_000_000)) for name in ("ann", "bob", "eva")]
BEFORE = [
    customer("ann", "east"),
    customer("bob", "east"),
    customer("eva", "west"),
    order(1, "ann", 1.25),
    order(2, "ann", 2),
    order(3, "bob", 4),
    order(4, "eva", 8),
    order(5, "eva", 16),
    order(6, "dan", 32),
    ("calls", "1", {"customer": "bob"}),
    ("shops", "a", Shop("Brno")),
    ("shops", "b", Shop("Linz")),
    ("items", "lamp", Item("a", 1)),
    ("items", "desk", Item("a", 10)),
    ("items", "sofa", Item("b", 100)),
    *VISITS,
]
AFTER = [
    customer("bob", "west", expires="2000-01-01"),
    customer("dan", "north"),
    order(5),
    order(7, "ann", 0.5),
    ("calls", "2", {"customer": "eva"}),
    ("shops", "a", Shop("Prague")),
    ("items", "desk", Item("b", 10)),
    *VISITS,
]


def write_input(connection, rows):
    """Write rows of topic, key and value, in their order."""
    for topic, run in groupby(rows, key=itemgetter(0)):
        records = [ProducerRecord(msgspec.json.encode(value), key=key) for _, key, value in run]
        produce(connection, topic, records, settings={"partitioner": "murmur2_random"})


def latest_rows(connection, topic):
    """Return the values of each key's latest row, without the deleted keys."""
    latest = dict(committed_records(connection, topic))
    return {key.decode(): tuple(json.loads(value).values()) for key, value in latest.items() if value}


@pytest.mark.parametrize("has_snapshots", [False, pytest.param(True, marks=pytest.mark.external)])
def test_a_program_of_0_5_continues(tmp_path, monkeypatch, has_snapshots):
    unpack_sample(SAMPLE, tmp_path)
    if not has_snapshots:
        shutil.rmtree(tmp_path / "state")
    monkeypatch.setenv("EXCHANGE_RATE", "3")  # it was 2, and the desk must leave its old shop at that rate
    with small_broker(tmp_path / "data", KEEP_OFFSETS) as broker:
        connection = Connection.build(f"{broker.host}:{broker.port}", "")
        write_input(connection, AFTER)
        program(connection.bootstrap, tmp_path).run(http="", once=True)
        assert latest_rows(connection, "revenue") == {
            "east": ("east", 3.75, 2),
            "north": ("north", 32, 32),
            "west": ("west", 12, 8),
        }
        assert latest_rows(connection, "members") == {
            "ann": ("ann", "east"),
            "dan": ("dan", "north"),
            "eva": ("eva", "west"),
        }
        assert list(map(json.loads, committed_values(connection, "callers"))) == [
            {"customer": "bob", "region": "east"},
            {"customer": "eva", "region": "west"},
        ]
        assert latest_rows(connection, "stock") == {"a": ("a", 2), "b": ("b", 230)}
        assert latest_rows(connection, "offers") == {
            "lamp": ("a", 1, "Prague"),
            "desk": ("b", 10, "Linz"),
            "sofa": ("b", 100, "Linz"),
        }
        assert list(latest_rows(connection, "hits").values()) == [("/", 1_699_999_980_000, 1_700_000_040_000, 6)]


def test_a_view_that_0_5_declared_has_its_types_and_current_rows(tmp_path):
    unpack_sample(SAMPLE, tmp_path)
    with small_broker(tmp_path / "data") as broker, sql.connect(f"{broker.host}:{broker.port}") as database:
        rows = database.query("SELECT region, total, typeof(largest) FROM latest('revenue') ORDER BY total").rows()
    assert rows == [
        ("east", Decimal("7.25"), "DECIMAL(8,2)"),
        ("west", Decimal("24.00"), "DECIMAL(8,2)"),
        (None, Decimal("32.00"), "DECIMAL(8,2)"),
    ]

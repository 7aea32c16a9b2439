"""Compaction keeps changelogs near the size of the live state, and erases deleted rows from them."""

import json
import time
from contextlib import closing, suppress
from random import Random
from statistics import median
from typing import NamedTuple

import msgspec
import pytest

from moldau import streams
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.consumer.bulk_reader import BulkReader
from moldau.streams.runtime.state_restorer import StateRestorer
from moldau.streams.runtime.writing.record_chunks import CHUNK_RECORDS_MIN
from moldau.streams.state.keyed_store import KeyedStore
from moldau.streams.state.snapshot_manager import StateSnapshotManager
from tests.support import peer
from tests.support.apps.connect_cluster import committed_records
from tests.support.brokers.moldau_broker import MoldauBroker
from tests.support.brokers.threaded_broker import SMALL_INTERNAL_TOPICS
from tests.support.waiting import wait_until
from tests.support.wire.topic_admin import make_topic

pytestmark = pytest.mark.prove

ORDERS = 2 * CHUNK_RECORDS_MIN
CUSTOMERS = 500
ROUNDS = 12
SEGMENT_BYTES = 32 << 10
DEFAULT_SEGMENT_BYTES = 8 << 20
MARKER = "erase-me"
SCRIPT = """
CREATE TABLE orders (id TEXT PRIMARY KEY, customer TEXT, note TEXT);
CREATE TABLE customers (name TEXT PRIMARY KEY, city TEXT);
CREATE MATERIALIZED VIEW joined AS SELECT id, note, city FROM orders JOIN customers ON customer = name;
CREATE MATERIALIZED VIEW extremes AS
SELECT customer, min(substr(note, 1, 40)) AS low, max(substr(note, 1, 40)) AS high FROM orders GROUP BY customer;
"""


class Order(msgspec.Struct):
    customer: str
    note: str


class Customer(msgspec.Struct):
    city: str


class Size(NamedTuple):
    """A changelog's size, and the size that it would have with only the live records."""

    records: int
    live_records: int
    bytes: int
    live_bytes: int
    tombstone_bytes: int

    @property
    def is_bounded(self):
        factor = 3 + SEGMENT_BYTES / self.live_bytes
        return self.bytes <= factor * self.live_bytes and self.records <= factor * self.live_records


class Shop:
    """A program with joins and an aggregation, and the current rows of its inputs."""

    def __init__(self, broker, state, settings):
        self.data_dir = broker.data_dir
        self.connection = Connection.build(f"127.0.0.1:{broker.port}", "")
        self.cluster = Admin(self.connection)
        self.producer = self.connection.producer({})
        self.dice = Random(0)
        self.rows = {"orders": {}, "customers": {}}
        settings = {
            "state.dir": str(state),
            "moldau.snapshot.interval.ms": "0",  # each run restores from the changelogs
            "compression.type": "none",  # so that the segment files can be searched
            **settings,
        }
        self.app = streams.App("shop", bootstrap_servers=self.connection.bootstrap, settings=settings)
        self.app.sql(SCRIPT)
        customers = self.app.table("py-customers", value=Customer)
        self.app.table("py-orders", value=Order).join(customers, on="customer", name="offers").to("offers")
        for topic in ("orders", "customers", "py-orders", "py-customers"):
            make_topic(self.connection.bootstrap, topic, 1)
        plan = self.app.plan()
        self.app.run(http="", once=True)  # creates the topics
        self.changelogs = [topic for topic in plan.internal_topics if topic.endswith("-changelog")]

    def configure(self, configs):
        for topic in self.changelogs:
            self.cluster.alter_topic(topic, configs, (), validate_only=False)

    def put(self, table, key, row):
        if row is None:
            del self.rows[table][key]
        else:
            self.rows[table][key] = row
        for topic in (table, f"py-{table}"):
            self.producer.produce(topic, row and msgspec.json.encode(row), key)

    def update(self, *, orders=0, customers=0, note_bytes=40):
        """Change the first rows of both tables, and run the program until it has processed them."""
        for number in range(customers):
            self.put("customers", f"c{number}", Customer(self.dice.randbytes(40).hex()))
        for number in range(orders):
            note = self.dice.randbytes(note_bytes // 2).hex()
            self.put("orders", f"o{number}", Order(f"c{self.dice.randrange(CUSTOMERS)}", note))
        assert self.producer.flush(60) == 0
        self.app.run(http="", once=True)

    def stored(self, topic):
        """Return the content of a changelog's segment files, without preallocated space."""

        def read():
            with suppress(FileNotFoundError):  # the cleaner has replaced a segment
                paths = (self.data_dir / f"{topic}-0").glob("*.log")
                return b"".join(path.read_bytes().rstrip(b"\0") for path in paths)

        return wait_until(read)

    def size(self, topic):
        records = committed_records(self.connection, topic)
        # A record needs at least seven bytes besides its key and value.
        live = [7 + len(key) + len(value) for key, value in dict(records).items() if value is not None]
        tombstones = [7 + len(key) for key, value in dict(records).items() if value is None]
        return Size(len(records), len(live), len(self.stored(topic)), sum(live), sum(tombstones))

    def size_with_defaults(self, topic):
        """Wait until the changelog is within the bound of the default settings, and return its size."""
        size = self.size(topic)
        # At the last compaction, a view's state may also have had held results.
        bound = max(3 * size.live_bytes, 1.5 * (size.live_bytes + size.tombstone_bytes) + DEFAULT_SEGMENT_BYTES)
        if size.bytes <= bound:
            return size
        return wait_until(
            lambda: (now := self.size(topic)).bytes <= bound and now, topic, state=lambda: self.size(topic)
        )

    def restore_seconds(self, topic):
        """Return the CPU time of restoring a store from a topic."""
        store = KeyedStore(packed=True)
        snapshots = StateSnapshotManager("", 0, fingerprints=dict)
        with closing(StateRestorer(BulkReader(self.connection, max_wait_ms=10), lambda: None)) as restorer:
            (changelog,) = restorer.changelogs([(topic, 0)], snapshots, str).values()
            began_s = time.thread_time()
            for batch in changelog.batches():
                store.restore(batch)
            return time.thread_time() - began_s

    def restore_factor(self, topic):
        """Return the time of a restore, divided by that from a topic with only the live records."""
        live = f"{topic}-live"
        make_topic(self.connection.bootstrap, live, 1)
        producer = self.connection.producer({"compression.type": "none"})
        for key, value in dict(committed_records(self.connection, topic)).items():
            if value is not None:
                producer.produce(live, value, key)
        assert producer.flush(60) == 0
        return median(self.restore_seconds(topic) / self.restore_seconds(live) for _ in range(5))

    def compacted_size(self, topic):
        """Wait until the changelog is within its bound, and return its size."""
        return wait_until(lambda: (size := self.size(topic)).is_bounded and size, topic, state=lambda: self.size(topic))

    def marked(self):
        return [topic for topic in self.changelogs if MARKER.encode() in self.stored(topic)]

    def results(self, topic, *columns):
        rows = [json.loads(value) for value in dict(committed_records(self.connection, topic)).values() if value]
        return sorted(tuple(row[column] for column in columns) for row in rows)

    def check_results(self):
        orders = self.rows["orders"].values()
        joined = sorted((order.note, self.rows["customers"][order.customer].city) for order in orders)
        assert self.results("joined", "note", "city") == joined
        assert self.results("offers", "note", "city") == joined
        notes = {}
        for order in orders:
            notes.setdefault(order.customer, []).append(order.note[:40])
        extremes = sorted((customer, min(texts), max(texts)) for customer, texts in notes.items())
        assert self.results("extremes", "customer", "low", "high") == extremes


@pytest.fixture(params=["moldau", "kafka"])
def broker(request, tmp_path):
    if request.param == "kafka" and (reason := peer.missing()):
        pytest.skip(reason)
    kind = peer.ApacheKafka if request.param == "kafka" else MoldauBroker
    cleaner = {"log.cleaner.backoff.ms": "100", "log.cleaner.dedupe.buffer.size": str(4 << 20)}
    with kind(tmp_path, {**SMALL_INTERNAL_TOPICS, **cleaner}) as broker:
        yield broker


@pytest.mark.alone
def test_default_settings_bound_the_size_and_the_restore(broker, tmp_path):
    shop = Shop(broker, tmp_path / "state", {})
    sizes = {topic: [] for topic in shop.changelogs}
    shop.update(orders=3 * ORDERS, customers=CUSTOMERS, note_bytes=1500)
    for _ in range(8):
        shop.update(orders=ORDERS, note_bytes=1500)
        for topic, history in sizes.items():
            history.append(shop.size_with_defaults(topic))
    factors = {}
    for topic, history in sizes.items():
        last = history[-1]
        if last.live_bytes < DEFAULT_SEGMENT_BYTES:
            continue
        records = max(size.records / size.live_records for size in history)
        stored = max(size.bytes / size.live_bytes for size in history)
        restore = shop.restore_factor(topic)
        print(f"{topic}: {records:.1f} times the live records, {stored:.1f} the bytes, {restore:.1f} the restore time")
        factors[topic] = max(stored, restore)
    assert len(factors) >= 4
    assert max(factors.values()) <= 3, factors
    shop.check_results()


def test_changelogs_stay_small_while_all_tombstones_are_kept(broker, tmp_path):
    shop = Shop(broker, tmp_path / "state", {"batch.size": str(SEGMENT_BYTES // 2)})
    shop.configure({"internal.segment.bytes": str(SEGMENT_BYTES)})
    for _ in range(ROUNDS // 2):
        shop.update(orders=ORDERS, customers=CUSTOMERS)
    for topic in shop.changelogs:
        size = shop.compacted_size(topic)
        print(f"{topic}: {size.bytes / size.live_bytes:.1f} times the live bytes")
    shop.check_results()


def test_changelogs_stay_small_and_lose_deleted_rows(broker, tmp_path):
    shop = Shop(broker, tmp_path / "state", {"batch.size": str(SEGMENT_BYTES // 2)})
    shop.configure({"internal.segment.bytes": str(SEGMENT_BYTES), "delete.retention.ms": "100"})
    shop.put("customers", MARKER, Customer(MARKER))
    shop.put("orders", f"{MARKER}-1", Order(MARKER, MARKER))
    shop.put("orders", f"{MARKER}-2", Order("c0", MARKER))
    sizes = {topic: [] for topic in shop.changelogs}
    for _ in range(ROUNDS):
        shop.update(orders=ORDERS, customers=CUSTOMERS)
        for topic, history in sizes.items():
            history.append(shop.compacted_size(topic))
    for topic, history in sizes.items():
        records = max(size.records / size.live_records for size in history)
        stored = max(size.bytes / size.live_bytes for size in history)
        print(f"{topic}: at most {records:.1f} times the live records and {stored:.1f} times their bytes")
    assert shop.marked() == shop.changelogs

    # From here on, only the lag causes compaction.
    shop.configure({"max.compaction.lag.ms": "100", "min.cleanable.dirty.ratio": "1"})
    shop.put("customers", MARKER, None)
    shop.put("orders", f"{MARKER}-1", None)
    shop.put("orders", f"{MARKER}-2", None)

    def is_erased():
        shop.update(orders=10, customers=1)  # tombstones are removed only while there are new records
        return not shop.marked()

    wait_until(is_erased, state=shop.marked)

    # Each side of the joins must find the restored rows of the other.
    shop.update(customers=CUSTOMERS)
    shop.check_results()
    shop.update(orders=ORDERS // 2)
    shop.check_results()

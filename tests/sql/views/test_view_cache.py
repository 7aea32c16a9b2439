"""A cached view equals the view that is read without the cache, whatever happens to its topic."""

from __future__ import annotations

import gc
import json
import random
import uuid
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace

import msgspec
import pytest
from confluent_kafka import Producer

from moldau import sql
from moldau.client.admin.admin_client import Admin
from moldau.client.admin.configs import set_config_of_topics
from moldau.client.config import Connection
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.client.views.store import read_declarations
from moldau.core.protocol.batch import Record, build_batch
from moldau.sql.run import QueryRun
from moldau.sql.topics.snapshots import _Partitions
from moldau.sql.views import cache, cached_rows
from moldau.sql.views.rows import ViewRows
from moldau.testing import ThreadedBroker
from tests.support.brokers.restorable import RestorableBroker
from tests.support.scale import seed_range
from tests.support.security.audited_site import audited_site
from tests.support.stored_topics import Sent, Topics
from tests.support.waiting import wait_until
from tests.support.wire.simple_requests import new_topic, produce
from tests.support.wire.topic_admin import delete_records, make_topic, wait_until_served

pytestmark = pytest.mark.slow

LIMITS = sql.Limits(view_cache_bytes=1 << 20, threads=1)


class Views(Topics):
    """Topics that are declared as views with the column `n`, and a database with a cache."""

    def __init__(self, bootstrap: str) -> None:
        super().__init__(bootstrap)
        self.connection = Connection.build(bootstrap, "")
        self.masks = {}
        self.database = sql.Database(self.connection, limits=LIMITS, masks=self.masks.get, views_as_tables=True)

    def view(self, count: int = 0, partitions: int = 1, *, has_row_keys: bool = True) -> str:
        topic = self.new([Sent({"n": n}, str(n)) for n in range(count)], partitions)
        self.declare(topic, has_row_keys=has_row_keys)
        return topic

    def declare(self, topic: str, kind: str = "BIGINT", *, has_row_keys: bool = True) -> None:
        view = ViewDeclaration(
            program="shop",
            name=topic,
            topic=topic,
            topic_id="",
            kind=ViewKind.WINDOWED,
            columns={"n": kind},
            has_row_keys=has_row_keys,
        )
        with BrokerPool(self.connection) as brokers:
            set_config_of_topics(brokers.any, "moldau.view", {topic: msgspec.json.encode(view).decode()})
        wait_until(lambda: read_declarations(self.connection, [topic]) == {topic: view})

    def values(self, table: str, columns: str = "n") -> list:
        return self.database.query(f"SELECT {columns} FROM {table} ORDER BY 1").to_arrow()[0].to_pylist()

    def records_read(self, topic: str) -> int:
        return self.database.query(f"FROM {topic}").records_read

    def limit(self, size_bytes: int) -> None:
        self.database.limits = replace(LIMITS, view_cache_bytes=size_bytes)


@pytest.fixture(scope="module")
def broker() -> Iterator[ThreadedBroker]:
    with ThreadedBroker(config={"log.cleaner.backoff.ms": 50}) as broker:
        yield broker


@pytest.fixture(scope="module")
def shared_views(broker) -> Iterator[Views]:
    with (views := Views(broker.bootstrap_servers)).database:
        yield views


@pytest.fixture
def views(shared_views) -> Views:
    shared_views.limit(LIMITS.view_cache_bytes)
    return shared_views


def random_record(rng: random.Random, keys: int) -> Sent:
    headers = rng.choice([{}, {}, {"moldau.revision": "1"}, {"moldau.early": ""}])
    headers |= {"moldau.retraction": ""} if rng.random() < 0.3 else {}
    value = None if rng.random() < 0.15 else {"n": rng.randrange(2)}
    return Sent(value, str(rng.randrange(keys)), rng.randrange(3), rng.randint(1, 3), headers)


@pytest.mark.parametrize("has_row_keys", [True, False])
@pytest.mark.parametrize("seed", seed_range("view_cache", test=1, prove=2000))
def test_cached_rows_equal_the_uncached_rows(views, monkeypatch, seed: int, has_row_keys: bool) -> None:
    rng = random.Random(seed)
    topic = views.view(0, 3, has_row_keys=has_row_keys)
    keys = rng.choice([3, 20])
    ends = [0, 0, 0]
    columns = "(n, _key, _partition, _offset, _timestamp, _headers)::TEXT" if has_row_keys else "(n, _key)::TEXT"
    for step in range(6):
        monkeypatch.setattr(cached_rows, "_HELD_RECORDS", rng.choice([5, 1000]))
        records = [random_record(rng, keys) for _ in range(rng.choice([0, 3, 15, 15]) if step else 80)]
        views.append(topic, records)
        for record in records:
            ends[record.partition] += 1
        if step == 3 or rng.random() < 0.1:
            partition = rng.randrange(3)
            delete_records(views.connection, {(topic, partition): rng.randint(0, ends[partition])})
        views.limit(0)
        expected = views.values(f"latest('{topic}')", columns)
        views.limit(LIMITS.view_cache_bytes)
        assert views.values(f"latest('{topic}')", columns) == expected
    assert views.records_read(f"latest('{topic}')") <= 3


def test_only_new_records_are_read_even_after_a_cancelled_query(views, monkeypatch) -> None:
    topic = views.view(3)
    assert views.records_read(topic) == 3
    views.append(topic, [Sent({"n": 7}, "0")])
    with monkeypatch.context() as patch:
        patch.setattr(ViewRows, "decode", lambda rows, *_, **__: views.database.cancel() or rows._run.check())
        with pytest.raises(sql.QueryCancelled):
            views.values(topic)
    assert views.values(topic) == [1, 2, 7]
    assert views.database.progress.records == 2  # the last known record is read again


def test_the_broker_authorizes_a_query_that_has_no_new_records(views, broker) -> None:
    views.values(topic := views.view(1))
    with broker.faults.fail("Fetch", "TOPIC_AUTHORIZATION_FAILED"), pytest.raises(sql.ClusterError, match="READ"):
        views.values(topic)


def test_a_new_partition_declaration_mask_or_topic_is_noticed(views, broker) -> None:
    views.values(topic := views.view(2))
    Admin(views.connection).add_partitions(topic, 2, validate_only=False)
    wait_until_served(views.bootstrap, topic, 2)
    Topics(views.bootstrap).append(topic, [Sent({"n": 2, "m": 0}, "2", 1)])
    assert views.values(topic) == [0, 1, 2]
    views.declare(topic, "VARCHAR")
    assert views.values(topic) == ["0", "1", "2"]
    views.masks[topic] = lambda record: record._replace(value={"n": "***"})
    assert views.values(topic) == ["***"] * 3
    assert "n is masked" in views.database.query(f"SELECT n FROM {topic}").warnings[0]
    broker.delete_topic(topic)
    views.declare(broker.create_topic(topic, 2), "VARCHAR")
    assert views.values(topic) == []


@pytest.mark.parametrize("usual", [None, "usual"])
def test_repeated_texts_survive_their_encoding(views, usual: str | None) -> None:
    views.declare(topic := views.new(), "VARCHAR")
    rows = {}
    for changes in (dict.fromkeys(range(40), usual), {1: None}, {2: "b", 3: ""}, {n: str(n) for n in range(9, 30)}):
        views.append(topic, [Sent({"n": text}, str(key)) for key, text in changes.items()])
        rows |= changes
        assert Counter(views.values(topic)) == Counter(rows.values())
    views.append(topic, [Sent(None, str(key)) for key in rows])
    assert views.values(topic, "count(*)") == [0]
    views.append(topic, [Sent({"n": usual}, "0")])
    assert (views.values(topic, "count(*)"), views.values(topic)) == ([1], [usual])


def test_the_least_recently_used_view_is_dropped(views) -> None:
    first, second, third = (views.view(10) for _ in range(3))
    views.limit(2000)
    order = [first, second, first, third, first, second]
    assert list(map(views.records_read, order)) == [10, 10, 1, 10, 1, 10]


def test_a_view_that_is_too_large_is_tried_again_only_later(views, monkeypatch) -> None:
    topic = views.view(10)
    views.limit(0)
    uncached = views.records_read(topic)
    views.limit(100)
    assert views.values(topic) == list(range(10))
    assert views.records_read(topic) == uncached
    monkeypatch.setattr(cache, "RETRY_S", 0)
    assert views.records_read(topic) > uncached


def test_a_transaction_that_a_query_has_skipped_appears_in_the_next_query(views, monkeypatch) -> None:
    topic = views.view(has_row_keys=False)
    producers = []
    for n in range(2):
        producers.append(
            producer := Producer({"bootstrap.servers": views.bootstrap, "transactional.id": f"{topic}{n}"})
        )
        producer.list_topics(topic, 30)
        producer.init_transactions()
        producer.begin_transaction()
        producer.produce(topic, json.dumps({"n": n}))
        producer.flush()
    producers[1].commit_transaction()
    wait_until(lambda: Admin(views.connection).offsets([(topic, 0)], latest=True) == {(topic, 0): 3})
    views.database.limits = replace(LIMITS, transaction_wait_s=60)
    wait = _Partitions._wait_for_skipped
    with monkeypatch.context() as patch:
        patch.setattr(_Partitions, "_wait_for_skipped", lambda *args: producers[0].commit_transaction() or wait(*args))
        assert views.values(topic) == [1]
    assert views.values(topic) == [0, 1]


@pytest.mark.external
def test_a_tombstone_that_compaction_has_removed_still_deletes_its_row(views) -> None:
    topic = f"t{uuid.uuid4().hex}"
    configs = {"cleanup.policy": "compact", "segment.ms": "1", "delete.retention.ms": "0"}
    make_topic(views.bootstrap, topic, 1, configs | {"min.cleanable.dirty.ratio": "0"})
    views.declare(topic)
    for n in range(2):
        views.append(topic, [Sent({"n": n}, str(n))])
    assert views.values(topic) == [0, 1]
    views.append(topic, [Sent(None, "0")])

    def is_tombstone_gone() -> bool:
        views.append(topic, [Sent({"n": 2}, "2")])
        return "0" not in views.values(f"records('{topic}')", "_key")

    wait_until(is_tombstone_gone)
    assert views.values(topic) == [1, 2]


@pytest.mark.external
def test_a_restored_log_with_other_records_at_the_same_offsets_is_noticed(tmp_path) -> None:
    with RestorableBroker(tmp_path) as broker, (views := Views(broker.bootstrap)).database:
        topic = views.view(1)
        for n, restart in enumerate([broker.back_up, broker.restore], 1):
            restart()
            Topics(broker.bootstrap).append(topic, [Sent({"n": n}, str(n))])
            assert views.values(topic) == [0, n]


def test_a_query_of_cached_rows_is_in_the_audit_log(tmp_path) -> None:
    with audited_site(tmp_path) as audited, audited.site.wire("red/admin") as wire:
        view = ViewDeclaration(
            program="shop",
            name="topic-1",
            topic="topic-1",
            topic_id="",
            kind=ViewKind.WINDOWED,
            columns={"n": "BIGINT"},
        )
        topic = new_topic(wire, name=view.topic, moldau_view=msgspec.json.encode(view).decode())
        for n in range(3):
            produce(
                wire,
                topic,
                build_batch([Record(offset=0, timestamp=1, key=b"%d" % n, value=b'{"n": %d}' % n, headers=())]),
            )
        with sql.Database(audited.site.connection("red/admin"), limits=LIMITS, views_as_tables=True) as database:
            assert database.query('FROM "topic-1"').records_read == 3
            audited.next_interval()
            assert database.query('FROM "topic-1"').records_read < 3
        assert audited.users("read", "red.topic-1") == ["red/admin"] * 2


def test_finished_queries_are_freed_without_a_garbage_collection(views):
    topic = views.view(3)
    gc.disable()
    try:
        views.values(topic)
        before = sum(type(item) is QueryRun for item in gc.get_objects())
        for _ in range(5):
            views.values(topic)
        assert sum(type(item) is QueryRun for item in gc.get_objects()) <= before
    finally:
        gc.enable()

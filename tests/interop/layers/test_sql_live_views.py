"""Queries see two views at one commit, while a producer changes both in about ten transactions a second."""

from __future__ import annotations

import json
import random
import threading
import uuid
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

from moldau import sql
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.client.views.store import read_declarations
from moldau.streams.runtime.view_declarations import publish_views
from tests.support.brokers.cluster import Cluster
from tests.support.postgres_port import postgres_port
from tests.support.scale import amount
from tests.support.security.limited_user import team_in
from tests.support.waiting import wait_until

pytestmark = pytest.mark.prove

PARTITIONS = 12
ACCOUNTS = 40
COMMITS = amount("view_commits", test=50, prove=1000)


def write_commits(connection: Connection, views: list[str], stopped: threading.Event) -> None:
    """In each transaction, move money between some accounts of each view, and raise each view's sum by 1."""
    producer = connection.producer({"transactional.id": views[0], "linger.ms": 0, "retry.backoff.ms": 5})
    producer.list_topics(timeout=60)
    producer.init_transactions(60)
    choices = random.Random(0)
    balances = {view: [0] * ACCOUNTS for view in views}
    while not stopped.wait(0.07):
        producer.begin_transaction()
        for view in views:
            changes = [choices.randrange(10**6) for _ in range(choices.choice((0, 2, 30)))]
            changes.append(1 - sum(changes))
            for account, change in zip(choices.sample(range(ACCOUNTS), len(changes)), changes, strict=True):
                balances[view][account] += change
                producer.produce(view, json.dumps({"balance": balances[view][account]}), str(account))
        producer.commit_transaction(60)


@contextmanager
def changing_views(connection: Connection) -> Iterator[str]:
    """Create two views and keep changing them. Yield the query for their sums."""
    views = [f"live_{uuid.uuid4().hex}" for _ in range(2)]
    cluster = Admin(connection)
    for view in views:
        cluster.create_topic(view, PARTITIONS, 1, {})
    columns = {"balance": "BIGINT"}
    declared = [
        ViewDeclaration(
            program="", name=view, topic=view, topic_id="", kind=ViewKind.UPDATING, columns=columns, has_row_keys=True
        )
        for view in views
    ]
    publish_views(connection, cluster, f"app-{uuid.uuid4().hex}", declared, views)
    wait_until(lambda: len(read_declarations(connection, views)) == 2)
    stopped = threading.Event()
    with ThreadPoolExecutor(1) as executor:
        writing = executor.submit(write_commits, connection, views, stopped)
        try:
            yield "SELECT " + ", ".join(f"(SELECT coalesce(sum(balance), 0) FROM {view})" for view in views)
        finally:
            stopped.set()
            writing.result()


def check_commits(read_sums: Callable[[], tuple[int, int]]) -> None:
    """Read the sums until they have shown `COMMITS` commits. They must always be equal, and never fall."""
    seen = {0}

    def is_new_commit() -> bool:
        first, second = read_sums()
        newest = max(seen)
        assert first == second >= newest
        seen.add(first)
        return first > newest

    for _ in range(COMMITS):
        wait_until(is_new_commit)


@pytest.fixture
def three_brokers(tmp_path) -> Iterator[Cluster]:
    with Cluster(tmp_path) as cluster:
        yield cluster


@pytest.mark.parametrize("server", ["broker", "three_brokers", "apache_kafka"])
def test_the_port_shows_the_views_at_one_commit(request: pytest.FixtureRequest, server: str) -> None:
    import psycopg

    bootstrap = request.getfixturevalue(server).bootstrap
    with (
        changing_views(Connection.build(bootstrap, "")) as query,
        postgres_port(bootstrap) as url,
        psycopg.connect(url, autocommit=True) as client,
    ):
        check_commits(lambda: client.execute(query).fetchone())


@pytest.mark.parametrize("cache_bytes", [1 << 20, 0])
def test_the_right_to_read_the_views_is_enough(tmp_path, cache_bytes: int) -> None:
    limits = sql.Limits(view_cache_bytes=cache_bytes, threads=1, commit_skew_s=30, transaction_wait_s=30)
    with team_in(tmp_path) as team, changing_views(team.admin) as query:
        team.allow("read on topic prefixed live_")
        with sql.Database(team.bob, limits=limits, views_as_tables=True) as database:
            check_commits(lambda: database.query(query).rows()[0])

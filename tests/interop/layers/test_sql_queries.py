"""Queries over stored records give the same result on Moldau and on Apache Kafka."""

from __future__ import annotations

from contextlib import closing

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition

from moldau import sql
from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.client.views.feed_watch import FeedWatch
from moldau.client.views.store import read_declarations
from moldau.streams.runtime.view_declarations import publish_views
from tests.support.stored_topics import Sent, Topics
from tests.support.waiting import wait_until


@pytest.mark.essential
@pytest.mark.parametrize("server", ["broker", pytest.param("apache_kafka", marks=pytest.mark.external)])
def test_a_query_reads_only_committed_records(request: pytest.FixtureRequest, server: str) -> None:
    bootstrap = request.getfixturevalue(server).bootstrap
    topic = Topics(bootstrap).new([Sent({"n": n}, "a", timestamp=n * 1000) for n in (1, 5, 2)], 2)
    producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": topic, "compression.type": "zstd"})
    producer.init_transactions(60)
    for value, end in ((6, producer.commit_transaction), (7, producer.abort_transaction), (8, producer.flush)):
        producer.begin_transaction()
        producer.produce(topic, b'{"n":%d}' % value, "a", 0)
        producer.flush(30)
        end(30)
    with sql.connect(bootstrap) as database:
        assert database.query(f"SELECT n FROM {topic} WHERE _timestamp > to_timestamp(3)").rows() == [(5,), (6,)]
        assert database.query(f"SELECT n FROM latest('{topic}')").rows() == [(6,)]
    producer.abort_transaction(30)


@pytest.mark.parametrize("server", ["broker", pytest.param("apache_kafka", marks=pytest.mark.external)])
def test_a_declaration_follows_its_program_and_its_topic(request: pytest.FixtureRequest, server: str) -> None:
    topics = Topics(request.getfixturevalue(server).bootstrap)
    connection = Connection.build(topics.bootstrap, "", "", {})
    topic = topics.new()
    cluster = Admin(connection)
    app = f"app-{topic}"

    def stored() -> list[tuple[str, str]]:
        return [(view.program, view.columns["n"]) for view in read_declarations(connection, [topic]).values()]

    def check(types: list[str], outputs: list[str], expected: list[tuple[str, str]]) -> None:
        views = [
            ViewDeclaration(program="", name="v", topic=topic, topic_id="", kind=ViewKind.UPDATING, columns={"n": kind})
            for kind in types
        ]
        publish_views(connection, cluster, app, views, outputs)
        wait_until(lambda: stored() == expected)

    check(["INTEGER"], [topic], [(app, "INTEGER")])
    check(["BIGINT"], [topic], [(app, "BIGINT")])
    check([], [], [("", "BIGINT")])  # the view is removed, or the program is reset
    check([], [topic], [])  # Python code writes the topic now
    check(["DATE"], [topic], [(app, "DATE")])
    cluster.delete_topic(topic)
    wait_until(lambda: not cluster.has_topic(topic))
    topics.new(name=topic)
    wait_until(lambda: stored() == [])


def test_a_program_is_reported_while_an_old_record_waits(request: pytest.FixtureRequest) -> None:
    bootstrap = request.getfixturevalue("broker").bootstrap
    now_s = 1_700_000_000
    topic = Topics(bootstrap).new([Sent(1, timestamp=now_s * 1000)])
    watch = FeedWatch(Connection.build(bootstrap, "", "", {}), clock=lambda: now_s)
    view = ViewDeclaration(program=topic, name="v", topic="v", topic_id="", kind=ViewKind.UPDATING, columns={})
    with closing(Consumer({"bootstrap.servers": bootstrap, "group.id": topic, "enable.auto.commit": False})) as member:
        member.subscribe([topic])
        wait_until(lambda: member.poll(0.01) or member.assignment())
        for offset, problem in (0, ""), (0, f"is blocked or far behind at offset 0 of {topic}-0"), (1, ""):
            member.commit(offsets=[TopicPartition(topic, 0, offset)], asynchronous=False)
            now_s += 100
            assert watch.problems(view) == ([f"its program {topic!r} {problem}"] if problem else [])

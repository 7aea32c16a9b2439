"""A sink's offsets belong to one topic, and those of earlier releases stay valid."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import psycopg

from moldau.connect import TopicPartition
from moldau.connect.sql.sink.connector import SqlSink
from tests.connect.sql.conftest import Target
from tests.support.apps.connect_rig import until

PLACE = TopicPartition("t", 0)
WITHOUT_TOPIC_IDS = """CREATE TABLE moldau_connect_offsets (
    connector VARCHAR(250) NOT NULL, topic VARCHAR(250) NOT NULL, "partition" INTEGER NOT NULL,
    next_offset BIGINT NOT NULL, PRIMARY KEY (connector, topic, "partition")
)"""


def _offset(target: Target, topic_id: str) -> int:
    sink = SqlSink("c", {"connection.url": target.url})
    sink.topic_ids = {"t": topic_id}
    try:
        sink.start()
        return sink.open([PLACE])[PLACE]
    finally:
        sink.stop()


def test_an_offset_without_id_is_kept_and_one_of_another_topic_is_not(target: Target) -> None:
    target.sql(WITHOUT_TOPIC_IDS)
    target.sql("INSERT INTO moldau_connect_offsets VALUES ('c', 't', 0, 10)")
    assert [_offset(target, "first"), _offset(target, "first")] == [10, 10]
    assert target.sql("SELECT * FROM moldau_connect_offsets") == [("c", "t", 0, 10, "first")]
    assert _offset(target, "second") == 0


def test_a_sink_starts_while_another_creates_the_offsets_table(postgresql: Target) -> None:
    with ThreadPoolExecutor() as threads, psycopg.connect(postgresql.url.removeprefix("jdbc:")) as other:
        other.execute(WITHOUT_TOPIC_IDS)
        other.execute("ALTER TABLE moldau_connect_offsets ADD topic_id varchar(36)")
        other.execute("INSERT INTO moldau_connect_offsets VALUES ('c', 't', 0, 10, 'first')")
        offset = threads.submit(_offset, postgresql, "first")
        until(lambda: bool(postgresql.sql("SELECT 1 FROM pg_locks WHERE NOT granted")))
        other.commit()
        assert offset.result() == 10

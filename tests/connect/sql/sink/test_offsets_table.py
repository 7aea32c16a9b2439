"""A sink's offsets belong to one topic, and those of earlier releases stay valid."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from random import Random

import psycopg
import pytest
import sqlalchemy as sa

from moldau.connect import SinkRecord, TopicPartition
from moldau.connect.fingerprinting import LastRecord
from moldau.connect.sql.postgresql import takeover
from moldau.connect.sql.sink.connector import SqlSink
from moldau.connect.sql.sink.offsets_table import OffsetsMoved, SinkOffsetsTable
from tests.connect.sql.conftest import Target
from tests.support.waiting import wait_until

PLACE = TopicPartition("t", 0)
WITHOUT_TOPIC_IDS = """CREATE TABLE moldau_connect_offsets (
    connector VARCHAR(250) NOT NULL, topic VARCHAR(250) NOT NULL, "partition" INTEGER NOT NULL,
    next_offset BIGINT NOT NULL, PRIMARY KEY (connector, topic, "partition")
)"""
WITH_TOPIC_IDS = WITHOUT_TOPIC_IDS.replace("PRIMARY KEY", "topic_id VARCHAR(36), PRIMARY KEY")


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
    assert target.sql("SELECT * FROM moldau_connect_offsets WHERE topic = 't'") == [
        ("c", "t", 0, 10, "first", None, None)
    ]
    assert _offset(target, "second") == 0


def test_a_sink_starts_while_another_creates_the_offsets_table(postgresql: Target) -> None:
    with ThreadPoolExecutor() as threads, psycopg.connect(postgresql.url.removeprefix("jdbc:")) as other:
        other.execute(WITHOUT_TOPIC_IDS)
        other.execute("ALTER TABLE moldau_connect_offsets ADD topic_id varchar(36)")
        other.execute("INSERT INTO moldau_connect_offsets VALUES ('c', 't', 0, 10, 'first')")
        offset = threads.submit(_offset, postgresql, "first")
        wait_until(lambda: bool(postgresql.sql("SELECT 1 FROM pg_locks WHERE NOT granted")))
        other.commit()
        assert offset.result() == 10


def _opened(target: Target) -> SqlSink:
    sink = SqlSink("c", {"connection.url": target.url, "auto.create": "true", "table.name.format": "t"})
    sink.start()
    sink.open([PLACE])
    return sink


def _numbers(offsets: range) -> list[SinkRecord]:
    return [SinkRecord("t", 0, offset, None, {"n": offset}) for offset in offsets]


def test_offsets_belong_to_the_origin_of_routed_records(sqlite: Target) -> None:
    sink = _opened(sqlite)
    routes = [("b", 0), ("a", 1), ("b", 2), ("b", 2)]
    sink.put([SinkRecord(topic, 0, offset, None, {"n": offset}, original_topic="t") for topic, offset in routes])
    sink.stop()
    assert sqlite.sql("SELECT topic, next_offset FROM moldau_connect_offsets") == [("t", 3)]
    assert sqlite.sql("SELECT count(*) FROM t") == [(4,)]


def test_a_task_that_gets_its_partition_back_rejects_what_it_read_before(generic: Target) -> None:
    zombie = _opened(generic)
    successor = _opened(generic)
    successor.put(_numbers(range(3)))
    with pytest.raises(OffsetsMoved):
        zombie.put(_numbers(range(2)))
    assert zombie.open([PLACE]) == {PLACE: 3}
    with pytest.raises(OffsetsMoved):
        zombie.put(_numbers(range(2)))
    zombie.put(_numbers(range(3, 4)))
    with pytest.raises(OffsetsMoved):
        successor.put(_numbers(range(3, 5)))
    zombie.stop()
    successor.stop()
    assert generic.sql("SELECT n FROM t") == [(0,), (1,), (2,), (3,)]


def test_a_task_that_froze_in_its_transaction_is_fenced(postgresql: Target, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(takeover, "GRACE_S", 0)
    frozen = _opened(postgresql)
    finish = frozen.begin_put(_numbers(range(20)))  # in the middle of a COPY
    successor = _opened(postgresql)
    successor.put(_numbers(range(10)))
    with pytest.raises((psycopg.OperationalError, sa.exc.OperationalError)):
        finish()
    frozen.stop()
    successor.stop()
    assert postgresql.sql("SELECT count(*) FROM t") == [(10,)]


def _fingerprints(target: Target) -> dict[TopicPartition, str]:
    sink = _opened(target)
    sink.stop()
    return {place: last.fingerprint for place, last in sink.stored_records().items()}


def test_a_fingerprint_counts_only_for_the_offset_that_it_was_stored_with(target: Target) -> None:
    target.sql(WITH_TOPIC_IDS)
    sink = _opened(target)
    for offset in (0, 1):  # the row is inserted, and then updated
        sink.last_records = {PLACE: LastRecord(offset, "00112233aabbccdd", 7)}
        sink.put(_numbers(range(offset, offset + 1)))
        assert _fingerprints(target) == {PLACE: "00112233aabbccdd"}
    assert target.sql("SELECT * FROM moldau_connect_offsets") == [("c", "t", 0, 2, None, "1:00112233aabbccdd", "1:7")]
    sink.mark_lost({PLACE: 2})
    sink.stop()
    assert _fingerprints(target) == {PLACE: "lost"}
    target.sql("UPDATE moldau_connect_offsets SET next_offset = 3")  # as an earlier release does
    assert _fingerprints(target) == {}
    target.sql("UPDATE moldau_connect_offsets SET last_record = '2:ff'")  # as version 0.4 does, which has no epochs
    sink = _opened(target)
    sink.stop()
    assert sink.stored_records() == {PLACE: LastRecord(2, "ff")}


def test_a_sink_that_may_not_alter_its_offsets_table_works_without_fingerprints(
    postgresql: Target, caplog: pytest.LogCaptureFixture
) -> None:
    postgresql.sql(WITH_TOPIC_IDS)
    postgresql.sql("GRANT ALL ON moldau_connect_offsets TO pg_write_all_data")
    sink = _opened(postgresql)
    postgresql.sql("ALTER TABLE moldau_connect_offsets DROP COLUMN last_record, DROP COLUMN last_epoch")
    with sink._db.transaction():
        sink._db.execute("SET ROLE pg_write_all_data")
    table = SinkOffsetsTable(sink._db, "c")
    for offset in (1, 2):
        table.open([PLACE], {})
        with sink._db.transaction():
            table.move({PLACE: offset}, {PLACE: LastRecord(offset - 1, "00112233aabbccdd")})
    table.mark_lost({PLACE: 2})
    sink.stop()
    assert postgresql.sql("SELECT * FROM moldau_connect_offsets") == [("c", "t", 0, 2, None)]
    assert "run: ALTER TABLE moldau_connect_offsets ADD COLUMN last_record varchar(40)" in caplog.text


def _on_partitions(target: Target, count: int) -> SqlSink:
    """Return a sink that has written the first record of each partition."""
    sink = SqlSink("c", {"connection.url": target.url, "auto.create": "true"})
    sink.topic_ids = {"t": "first"}
    sink.start()
    sink.open([TopicPartition("t", number) for number in range(count)])
    sink.put(_one_in_each(count, 0))
    return sink


def _one_in_each(partitions: int, offset: int) -> list[SinkRecord]:
    return [SinkRecord("t", number, offset, None, {"n": number}) for number in range(partitions)]


@pytest.mark.parametrize("change", ["next_offset = 7", "topic_id = 'second'"])
def test_one_moved_offset_rejects_the_batch_of_all_partitions(target: Target, change: str) -> None:
    sink = _on_partitions(target, 4)
    target.sql(f"""UPDATE moldau_connect_offsets SET {change} WHERE topic = 't' AND "partition" = 2""")
    with pytest.raises(OffsetsMoved, match="writes t-2 "):
        sink.put(_one_in_each(4, 1))
    sink.stop()
    assert target.sql("SELECT count(*) FROM t") == [(4,)]
    assert target.sql("SELECT count(*) FROM moldau_connect_offsets WHERE next_offset = 2") == [(0,)]


@pytest.mark.parametrize("old_table", [None, WITHOUT_TOPIC_IDS, WITH_TOPIC_IDS], ids=["new", "no ids", "ids"])
def test_one_statement_moves_offsets_like_one_for_each_partition(
    postgresql: Target, old_table: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    if old_table:
        postgresql.sql(old_table)
        monkeypatch.setattr(SinkOffsetsTable, "_add_column", lambda *_: False)
    sink = _opened(postgresql)
    database = sink._db
    places = [TopicPartition(topic, number) for topic in ("t", "T") for number in range(6)]
    together, singly = (SinkOffsetsTable(database, name) for name in ("together", "singly"))
    for table in together, singly:
        table.open(places, {"t": "first"})
    statements: list[str] = []
    sa.event.listen(database.connection, "before_cursor_execute", lambda *arguments: statements.append(arguments[2]))
    random = Random(0)
    for _ in range(20):
        after = {place: random.randrange(1, 2**62) for place in random.sample(places, random.randint(1, 12))}
        last = {place: LastRecord(after[place] - 1, "ab", 3) for place in after if random.random() < 0.7}
        with database.transaction():
            for place in after:
                singly.move({place: after[place]}, last)
            statements.clear()
            together.move(after, last)
        assert sum("UPDATE" in statement for statement in statements) == bool(after.keys() & together.known.keys())
        together.known |= after
        singly.known |= after
        rows = postgresql.sql("SELECT * FROM moldau_connect_offsets")
        assert {row[1:] for row in rows if row[0] == "together"} == {row[1:] for row in rows if row[0] == "singly"}
    sink.stop()

"""The records of a repeated snapshot take the rows that are gone out of a copy."""

from __future__ import annotations

from pathlib import Path

from moldau.connect.records import SinkRecord
from moldau.connect.sql.sink.debezium import DebeziumSqlSink
from moldau.connect.testing import MemoryGroup
from tests.connect.cdc.mysql.mysql_capture import MySqlCapture
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.test_debezium import APPLY


def test_a_snapshot_that_is_interrupted_again_and_again_ends_in_an_equal_copy(
    capture: MySqlCapture, tmp_path: Path
) -> None:
    tables = {"emptied": "(id int PRIMARY KEY)", "shrunk": "(id int PRIMARY KEY)"}
    for name, columns in tables.items():
        capture.sql(f"CREATE TABLE {name} {columns}")
        capture.sql(f"INSERT INTO {name} VALUES (0), (1), (2), (3), (4), (5), (6)")
    capture.settings |= {"snapshot.mode": "always", "max.batch.size": "2"}
    capture.run()
    capture.sql("DELETE FROM emptied")
    capture.sql("DELETE FROM shrunk WHERE id IN (1, 5)")
    capture.run(records=3)
    capture.sql("INSERT INTO shrunk VALUES (-1)")
    capture.run(records=2)
    capture.run()
    copy = Target(f"jdbc:sqlite:{tmp_path / 'copy.db'}")
    group = MemoryGroup(
        SinkRecord(
            r.topic,
            partition=0,
            offset=offset,
            key=r.key,
            value=r.value,
            timestamp=-1,
            headers=r.headers,
            value_schema=r.value_schema,
            key_schema=r.key_schema,
        )
        for offset, r in enumerate(capture.records)
    )
    group.run(DebeziumSqlSink("copy", {"connection.url": copy.url, **APPLY}), batch=100)
    assert copy.sql("SELECT id FROM db_shop_emptied") == []
    assert [key for (key,) in copy.sql("SELECT id FROM db_shop_shrunk ORDER BY id")] == [-1, 0, 2, 3, 4, 6]

"""The records of a repeated snapshot take the rows that are gone out of a copy."""

from __future__ import annotations

from pathlib import Path

from moldau.connect.records import SinkRecord
from moldau.connect.sql.sink.debezium import DebeziumSqlSink
from moldau.connect.testing import MemoryGroup
from tests.connect.cdc.mysql.rig import Rig
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.test_debezium import APPLY


def test_a_snapshot_that_is_interrupted_again_and_again_ends_in_an_equal_copy(rig: Rig, tmp_path: Path) -> None:
    tables = {"emptied": "(id int PRIMARY KEY)", "shrunk": "(id int PRIMARY KEY)"}
    for name, columns in tables.items():
        rig.sql(f"CREATE TABLE {name} {columns}")
        rig.sql(f"INSERT INTO {name} VALUES (0), (1), (2), (3), (4), (5), (6)")
    rig.settings |= {"snapshot.mode": "always", "max.batch.size": "2"}
    rig.run()
    rig.sql("DELETE FROM emptied")
    rig.sql("DELETE FROM shrunk WHERE id IN (1, 5)")
    rig.run(records=3)
    rig.sql("INSERT INTO shrunk VALUES (-1)")
    rig.run(records=2)
    rig.run()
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
        for offset, r in enumerate(rig.records)
    )
    group.run(DebeziumSqlSink("copy", {"connection.url": copy.url, **APPLY}), batch=100)
    assert copy.sql("SELECT id FROM db_shop_emptied") == []
    assert [key for (key,) in copy.sql("SELECT id FROM db_shop_shrunk ORDER BY id")] == [-1, 0, 2, 3, 4, 6]

"""The manual's query for a lake's current rows equals the captured table."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import date, datetime
from decimal import Decimal
from pathlib import Path
from typing import Any

import pytest
from psycopg.rows import dict_row

from moldau.client.admin.admin_client import Admin
from tests.support.apps.connect_rig import ConnectRig
from tests.support.apps.lake_histories import KINDS, History, history
from tests.support.apps.postgres_capture import (
    CONNECTOR_CLASS,
    TYPES_SETUP,
    Database,
    create_types_table,
    insert_all_types,
)

pytestmark = [pytest.mark.slow, pytest.mark.external]

TOPIC = "db.public.t"
LARGE = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 400) n)"
COLUMNS = "total numeric(12, 2), share float8, due date, placed timestamp, paid timestamptz, note text"
ROW = "10.05, 0.1, '2026-03-14', '2026-03-01 09:00:04.123456', '2026-03-01 09:00:04+02'"


@pytest.fixture(params=KINDS)
def copy(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[History]:
    with history(request.param, tmp_path) as found:
        yield found


def capture(rig: ConnectRig, database: Database, *statements: str) -> None:
    database.run(*statements)
    source = {"name": "db", "connector.class": CONNECTOR_CLASS, "topic.creation.default.partitions": "3"}
    source["topic.creation.default.replication.factor"] = "1"
    assert rig.once(source | database.settings).failure is None


def source_rows(database: Database) -> list[dict[str, Any]]:
    return database.connection.cursor(row_factory=dict_row).execute("SELECT * FROM t ORDER BY id").fetchall()


def test_the_current_rows_equal_the_source(rig: ConnectRig, database: Database, copy: History) -> None:
    insert = f"INSERT INTO t SELECT n, {ROW}, {LARGE} FROM generate_series(%d, %d) n"
    capture(rig, database, f"CREATE TABLE t (id int PRIMARY KEY, {COLUMNS})", insert % (1, 9))
    capture(rig, database, insert % (30, 31), "TRUNCATE t")
    assert copy.copy(rig, TOPIC) is None
    assert copy.current_rows() == []

    changes = [
        "UPDATE t SET total = id",
        "UPDATE t SET note = NULL, due = NULL WHERE id = 6",
        "DELETE FROM t WHERE id = 7",
    ]
    capture(rig, database, insert % (5, 12), *changes)
    assert copy.copy(rig, TOPIC) is None
    assert copy.current_rows() == source_rows(database)
    assert copy.query("SELECT 1 FROM history WHERE after.note LIKE '%unavailable%'") == []

    # The sink reads each partition's records from before and after the migration in one run.
    capture(rig, database, "UPDATE t SET share = 0.5")
    migration = ["ALTER TABLE t RENAME note TO remark", "ALTER TABLE t RENAME due TO until"]
    capture(rig, database, *migration, "UPDATE t SET total = 1 WHERE id > 8", insert % (20, 22))
    assert copy.copy(rig, TOPIC, {"consumer.override.max.poll.records": "4"}) is None
    names = {} if copy.lake else {"remark": "note", "until": "due"}
    expected = [{names.get(name, name): value for name, value in row.items()} for row in source_rows(database)]
    assert copy.current_rows() == expected

    capture(
        rig,
        database,
        "ALTER TABLE t DROP share",
        "ALTER TABLE t ADD share text",
        "UPDATE t SET share = 'all' WHERE id = 5",
    )
    assert copy.copy(rig, TOPIC) is None
    shares = [row["share" if copy.lake else "share__2"] for row in copy.current_rows()]
    assert shares == [row["share"] for row in source_rows(database)]
    assert not copy.lake or copy.current_rows() == source_rows(database)


@pytest.mark.parametrize("has_old_rows", [True, False])
def test_another_type_gets_another_column(
    rig: ConnectRig, database: Database, copy: History, has_old_rows: bool
) -> None:
    table = "CREATE TABLE t (id int PRIMARY KEY, a numeric(9, 2), b int, c int, d date)"
    capture(rig, database, table, "INSERT INTO t VALUES (1, 1.25, 1, 1, '2027-01-01')")
    if has_old_rows:
        assert copy.copy(rig, TOPIC) is None
    migration = "ALTER TABLE t ALTER a TYPE numeric(12, 4), ALTER b TYPE numeric(9, 2), ALTER c TYPE text, "
    migration += "ALTER d TYPE timestamp"
    capture(rig, database, migration, "INSERT INTO t VALUES (2, 1.2345, 2.75, 'x', '2027-01-01 10:00')")
    task = copy.run(rig, TOPIC)
    assert task.failure is None
    if copy.lake:
        assert [{name: row[name] for name in ("id", *"abcd")} for row in copy.current_rows()] == source_rows(database)
        assert task.differences == ""
    else:
        assert "values of a are in a__decimal" in task.differences
    rows = [{name[0]: value for name, value in row.items() if value is not None} for row in copy.current_rows()]
    assert rows == [
        {"i": 1, "a": Decimal("1.25"), "b": 1, "c": "1", "d": datetime(2027, 1, 1)},
        {"i": 2, "a": Decimal("1.2345"), "b": Decimal("2.75"), "c": "x", "d": datetime(2027, 1, 1, 10)},
    ]
    if has_old_rows:
        capture(rig, database, "ALTER TABLE t RENAME c TO e", "UPDATE t SET b = 0 WHERE id = 1")
        assert copy.copy(rig, TOPIC) is None
        assert [row["e" if copy.lake else "c__text"] for row in copy.current_rows()] == ["1", "x"]


@pytest.mark.parametrize("later_rows", [0, 1])
def test_a_late_history_warns_once(
    rig: ConnectRig, database: Database, copy: History, later_rows: int, caplog: pytest.LogCaptureFixture
) -> None:
    capture(rig, database, "CREATE TABLE t (id int PRIMARY KEY, term interval)", "INSERT INTO t VALUES (1)")
    admin = Admin(rig.connection)
    admin.delete_records(admin.offsets([(TOPIC, number) for number in range(3)], latest=True))
    capture(rig, database, f"INSERT INTO t SELECT 2, '1 month' LIMIT {later_rows}")
    assert copy.copy(rig, TOPIC) is None
    assert caplog.text.count("may lack rows") == 1
    if later_rows:
        assert copy.query("SELECT moldau_unfit FROM history") == [{"moldau_unfit": '{"after.term":"P1M"}'}]


def test_no_value_of_any_type_stops_the_sink(rig: ConnectRig, database: Database, copy: History) -> None:
    capture(rig, database, TYPES_SETUP, create_types_table("t"), *insert_all_types("t", 0))
    assert copy.copy(rig, TOPIC) is None
    rows = copy.current_rows()
    assert [row["c_date"] for row in rows[1:5]] == [date(1969, 12, 31), None, date.max, date.min]
    assert [row["c_numeric"] for row in rows[:3]] == ["3.14", "-0.000001", "100"]
    (unfit,) = copy.query("SELECT moldau_unfit FROM history WHERE after.id = 3")
    assert json.loads(unfit["moldau_unfit"])["after.c_date"] == "infinity"

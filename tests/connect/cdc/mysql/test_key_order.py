"""Snapshots read each row once, also if the text of a key does not tell its place in the index."""

from __future__ import annotations

import pytest

from tests.connect.cdc.mysql.copies import assert_equal
from tests.connect.cdc.mysql.mysql_capture import MySqlCapture

pytestmark = pytest.mark.external

KEYS = {
    "VARCHAR(9) CHARSET sjis": [*(f"x'445C6{n}'" for n in range(1, 7)), "'E'"],  # with a backslash
    "VARCHAR(9) CHARSET cp932": [*(f"x'87906{n}'" for n in range(1, 5)), *(f"x'ED4{n}'" for n in range(4)), "x'FA40'"],
    "VARCHAR(9) CHARSET ascii": [f"x'61E96{n}'" for n in range(1, 8)],
    "CHAR(8) COLLATE utf8mb4_nopad_bin": [r"'a\t1'", r"'a\t2'", r"'a\t3'", "'a'", "'b'", r"'c\t1'", "'c'"],
}


@pytest.mark.parametrize("kind", KEYS)
def test_a_resumed_snapshot_and_chunks_read_each_row_once(mariadb_capture: MySqlCapture, kind: str) -> None:
    capture = mariadb_capture
    keys = KEYS[kind]
    capture.sql(f"CREATE TABLE t (k {kind} PRIMARY KEY)", f"INSERT INTO t VALUES ({'), ('.join(keys)})")
    capture.settings |= {"max.batch.size": "2", "incremental.snapshot.chunk.size": "2"}
    capture.run(records=1)
    capture.run()
    assert len(capture.changes()) == len(keys)
    capture.sql("ALTER TABLE t ADD z INT DEFAULT 1")
    capture.run(records=2 * len(keys))
    assert len(capture.changes()) == 2 * len(keys)
    assert_equal(capture, "t")


def test_a_change_of_an_unread_row_with_a_plain_key_comes_only_in_the_snapshot(mariadb_capture: MySqlCapture) -> None:
    capture = mariadb_capture
    capture.sql(
        "CREATE TABLE t (k CHAR(3) CHARSET ascii PRIMARY KEY, n INT)", "INSERT INTO t (k) VALUES ('a'), ('b'), ('c')"
    )
    capture.settings["max.batch.size"] = "1"
    capture.run(records=1)
    capture.sql("UPDATE t SET n = 1 WHERE k <> 'b'")
    assert [(op, row["k"]) for op, row in capture.run()] == [("u", "a"), ("r", "b"), ("r", "c")]

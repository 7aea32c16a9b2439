"""A table that is dropped is created again without its earlier rows."""

from __future__ import annotations

import pytest

from moldau.connect import SinkRecord
from moldau.serialization.changes.snapshot_marks import SnapshotMark, SnapshotState
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.migrating import Copy, change
from tests.connect.sql.sink.test_connector import MAKE, records, run
from tests.connect.sql.sink.test_whole_schemas import LAST, differences, keyless


def test_a_copy_that_is_created_after_its_first_record_warns(target: Target, caplog: pytest.LogCaptureFixture) -> None:
    copy = Copy(target)
    copy.put(change({"id": 1}))
    assert "lacks its earlier rows" not in caplog.text
    target.sql("DROP TABLE t")
    copy.put(change({"id": 2}))
    assert "lacks its earlier rows: have the source read the table again" in caplog.text
    assert "stored offsets" not in caplog.text


def test_a_table_that_is_created_after_stored_offsets_warns(target: Target, caplog: pytest.LogCaptureFixture) -> None:
    rows = records(*((None, {"id": number}) for number in range(4)))
    run(target, MAKE, rows[:2], batch=1)
    assert not caplog.text
    target.sql("DROP TABLE t")
    run(target, MAKE, rows, batch=1)
    assert caplog.text.count("lacks the earlier records of t") == 1


def test_tables_for_new_topics_and_routes_do_not_warn(sqlite: Target, caplog: pytest.LogCaptureFixture) -> None:
    routed = [SinkRecord(f"day{day}", 0, day, None, {"id": day}, original_topic="t") for day in range(2)]
    run(sqlite, MAKE, [*routed, SinkRecord("trimmed", 0, 7, None, {"id": 1})], batch=1)
    assert sqlite.sql("SELECT * FROM day1") == sqlite.sql("SELECT * FROM trimmed") == [(1,)]
    assert not caplog.text


@pytest.mark.parametrize("headers", [[], [SnapshotMark(2, "t", SnapshotState.LAST, 1).header]])
def test_a_dropped_copy_is_wrong_until_a_snapshot(target: Target, headers: list[tuple[str, bytes]]) -> None:
    copy = Copy(target)
    copy.put(change({"id": 1}, op="r", headers=headers))
    assert differences(copy) == ""
    target.sql("DROP TABLE t")
    copy.put(change({"id": 2}))
    assert "of t is wrong: it was dropped" in differences(copy)
    copy.put(change({"id": 2}, op="r", at=5, headers=[LAST]))
    assert differences(copy) == ""


def test_a_dropped_copy_that_a_snapshot_creates_again_is_right(target: Target) -> None:
    copy = Copy(target)
    copy.put(change({"id": 1}))
    target.sql("DROP TABLE t")
    copy.put(change({"id": 1}, op="r", at=5, headers=[LAST]))
    assert differences(copy) == ""


def test_a_copy_whose_source_was_empty_so_far_is_right(sqlite: Target) -> None:
    copy = Copy(sqlite)
    copy.put(keyless("t", {}, headers=[SnapshotMark(2, "t", SnapshotState.READ, carrier=True).header]))
    copy.put(change({"id": 1}))
    assert differences(copy) == ""

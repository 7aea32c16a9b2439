"""A copy follows its source to another primary key, in whichever order the partitions are read."""

from __future__ import annotations

import random
from collections.abc import Sequence
from typing import Any

import pytest
from msgspec import structs

from moldau.connect import SinkRecord
from moldau.connect.sql.sink.tables import UnusableTable
from moldau.serialization.changes.snapshot_marks import AWAITS_SNAPSHOT, SnapshotMark, SnapshotState
from tests.connect.sql.conftest import Target, on_servers
from tests.connect.sql.sink.migrating import FIXED, Copy, change
from tests.connect.sql.sink.test_gone_rows import with_partitions
from tests.support.scale import seed_range

Row = dict[str, Any]


def snapshot(number: int, key: Sequence[str], *rows: Row, moved: bool = False) -> list[SinkRecord]:
    marks = [SnapshotMark(number, "t", SnapshotState.READING, moved=moved)] * (len(rows) - 1)
    marks.append(SnapshotMark(number, "t", SnapshotState.LAST, len(rows), moved=moved))
    pairs = zip(rows, marks, strict=True)
    return [change(row, op="r", key=key, at=number, headers=[mark.header]) for row, mark in pairs]


def history(chance: random.Random) -> tuple[list[list[SinkRecord]], list[tuple[int, int]]]:
    """Three partitions of a table whose key changes, at times before it was read again; and its rows at the end."""
    logs: list[list[SinkRecord]] = [[], [], []]
    live = {0: 0}
    key = ["id"]
    headers: list[tuple[str, bytes]] = []

    def row(number: int) -> Row:
        return {"id": number, "v": live.get(number), **{name: f"{name}{number}" for name in key if name != "id"}}

    for at in range(10, 60, 10):
        records = []
        for number in chance.sample(range(1, 9), 4):
            is_deleted = live.pop(number, None) is not None and chance.random() < 0.5
            live |= {} if is_deleted else {number: at}
            records.append(change(row(number), op="d" if is_deleted else "u", key=key, at=at, headers=headers))
        if AWAITS_SNAPSHOT in headers and (at == 50 or chance.random() < 0.7):
            live.pop(chance.randrange(1, 9), None)
            records += snapshot(at + 1, key, *map(row, live))
            headers = [SnapshotMark(at + 1, "t", SnapshotState.READ, len(live)).header]
        for record in records:
            partition = (record.key.get("id") or len(record.key) * 2) * len(record.key) % 3
            logs[partition].append(structs.replace(record, partition=partition))
        if at < 50:
            key = chance.choice([other for other in (["id"], ["id", f"c{at}"], [f"c{at}"]) if other != key])
            headers = list(dict.fromkeys([*headers, AWAITS_SNAPSHOT]))
    return logs, sorted(live.items())


@on_servers
@pytest.mark.slow
@pytest.mark.parametrize("seed", seed_range("key_changes", test=3, prove=200))
def test_keys_that_change_several_times_leave_no_stale_row(target: Target, seed: int) -> None:
    chance = random.Random(seed)
    logs, rows = history(chance)
    records: list[SinkRecord] = []
    while logs := [log for log in logs if log]:
        log = chance.choice(logs)
        count = chance.randrange(1, 12)
        records += log[:count]
        del log[:count]
    topics = with_partitions(target, 3)
    topics.apply(*records, batch=[500, 7, 2][seed % 3])
    assert target.sql("SELECT id, v FROM t ORDER BY id") == rows
    assert (topics.refused, topics.counts["unfinished_removals"]) == ([], 0)


@on_servers
def test_rows_that_have_the_new_key_stay_while_they_are_read_again(target: Target) -> None:
    copy = Copy(target)
    rows = [{"id": number, "shop": "a"} for number in (1, 2, 3)]
    copy.put(*map(change, rows))
    first, last = snapshot(5, ["id", "shop"], rows[0], {"id": 1, "shop": "b"})
    copy.put(first)
    assert len(copy.rows()) == 3
    copy.put(last)
    assert sorted(copy.rows()) == [(1, "a"), (1, "b")]


@on_servers
@pytest.mark.parametrize("settings", [FIXED, {"moldau.reread.deletes": "false"}], ids=["fixed", "archive"])
def test_the_statements_of_a_stop_work_and_need_no_signal(target: Target, settings: dict[str, str]) -> None:
    Copy(target).put(change({"id": 1}))
    target.sql("CREATE TABLE child (id int, FOREIGN KEY (id) REFERENCES t (id))")
    copy = Copy(target, settings)
    key = ["id", "code"]
    row = {"id": 2, "code": "b"}
    batch = [change({"id": 3}), change(row, key=key, at=4, headers=[AWAITS_SNAPSHOT]), *snapshot(5, key, row)]
    with pytest.raises(UnusableTable) as caught:  # not a bad record, which errors.tolerance could skip
        copy.put(*batch)
    assert "connector snapshot" not in str(caught.value)
    copy.obey(str(caught.value))
    copy.put(*batch)
    assert copy.rows() == [(2, "b")]


def test_a_key_that_partitions_need_is_kept_where_the_sink_can_work_with_it(mariadb: Target) -> None:
    mariadb.sql("CREATE TABLE t (id int, day int, PRIMARY KEY (id, day)) PARTITION BY HASH (day)")
    copy = Copy(mariadb)
    copy.put(change({"id": 1, "day": 1}), *snapshot(5, ["id"], {"id": 2, "day": 1}))
    assert copy.rows() == [(2, 1)]


@on_servers
def test_late_records_with_a_renamed_key_do_not_overwrite_a_snapshot(target: Target) -> None:
    step = ("moldau.renames", b'[["k", "id"]]')
    first, last = (
        structs.replace(record, partition=1, headers=[*record.headers, step])
        for record in snapshot(5, ["id"], {"id": 1, "v": 2}, {"id": 2, "v": 2})
    )
    created, *late = (change({"k": 1, "v": 1}, key=["k"], op=op) for op in "cud")
    with_partitions(target, 2).apply(created, first, *late, last, batch=1)
    assert target.sql("SELECT id, v FROM t ORDER BY id") == [(1, 2), (2, 2)]


def test_late_records_from_before_added_partitions_do_not_overwrite_a_snapshot(target):
    rows = snapshot(5, ["id"], {"id": 1, "v": 2}, {"id": 2, "v": 2}, moved=True)
    first, last = (structs.replace(record, partition=1) for record in rows)
    created, *late = (change({"id": 1, "v": 1}, op=op) for op in "cud")
    with_partitions(target, 2).apply(created, first, *late, last, batch=1)
    assert target.sql("SELECT id, v FROM t ORDER BY id") == [(1, 2), (2, 2)]


def test_a_copy_keeps_its_rows_while_its_source_has_no_key(target, caplog):
    mark = SnapshotMark(3, "t", SnapshotState.READ)
    copy = Copy(target)
    copy.put(change({"id": 1, "v": 1}), change({"id": 2, "v": 1}))
    headers = {"u": AWAITS_SNAPSHOT, "t": structs.replace(mark, carrier=True).header, "r": mark.header}
    changes = (change({"id": 1, "v": 2}, op=op, headers=[header]) for op, header in headers.items())
    copy.put(*(structs.replace(record, key=None, key_schema=None) for record in changes))
    assert copy.rows() == [(1, 1), (2, 1)]
    assert "has lost its key" in caplog.text
    copy.put(*snapshot(5, ["id"], {"id": 1, "v": 2}))
    assert copy.rows() == [(1, 2)]

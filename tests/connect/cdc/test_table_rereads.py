"""The marks of a table that is read again, on a table in memory."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

import pytest

from moldau.connect.cdc.events import Column, Source, TableEvents
from moldau.connect.cdc.incremental import CannotScan, Chunk, IncrementalSnapshot, Key, TableScan
from moldau.connect.cdc.names import TableId
from moldau.connect.cdc.postgresql.source import PostgresSource
from moldau.connect.cdc.schemas import INT32
from moldau.connect.cdc.signals import parse_signal
from moldau.connect.records import Position, SourceRecord
from moldau.serialization.changes.snapshot_marks import AWAITS_SNAPSHOT, find_mark
from moldau.serialization.repeated_records import REPEATED_ROW, REPEATED_TABLE

TABLE = TableId("public", "t")
SETTINGS = {"database.hostname": "h", "database.user": "u", "database.dbname": "d", "topic.prefix": "p"}
SETTINGS |= {"incremental.snapshot.chunk.size": "2", "tombstones.on.delete": "false"}


class Capture:
    """A table with one column, and what a connector does for each batch."""

    def __init__(self, keys: list[int], settings: Mapping[str, str] | None = None, *, has_key: bool = True) -> None:
        self.keys = keys
        self.settings = SETTINGS | dict(settings or {})
        self.has_key = has_key
        self.tables = [TABLE]
        self.place = self.log_end = 0
        self.is_scannable = True
        self.records: list[SourceRecord] = []
        self.start(None)

    def start(self, position: Position | None) -> None:
        self.connector = PostgresSource("test", self.settings)
        self.history = self.connector.history
        self.history.load(position, lambda: self.tables)
        self.events = TableEvents(self.connector, TABLE, [Column("id", INT32)], ["id"] * self.has_key, INT32)
        self.incremental = IncrementalSnapshot(self.connector, self, position)

    def restart(self) -> None:
        self.start(json.loads(json.dumps(self.incremental.position)))

    def describe(self, table: TableId) -> tuple[TableEvents, Source]:
        assert table == TABLE
        return self.events, {}

    def visible_end(self) -> int:
        return self.log_end

    def last_key(self, scan: TableScan) -> Key | None:
        if not self.is_scannable:
            raise CannotScan(f"{scan.table} has changed")
        return [max(self.keys)] if self.keys else None

    def read_chunk(self, scan: TableScan, limit: int) -> Chunk:
        keys = [key for key in self.keys if [key] > (scan.after or [])][:limit]
        return Chunk({key: [key] for key in keys}, [keys[-1]] if len(keys) == limit else None, self.log_end)

    def batch(self, *streamed: SourceRecord) -> None:
        _, rows = self.incremental.step(self.place) or (TABLE, [])
        records = [*streamed, *(self.events.read(row, {}) for row in rows)]
        carriers = self.incremental.complete(records)
        self.records += records + carriers

    def finish(self) -> list[tuple[Any, ...]]:
        """Returns each record's operation and key, and its mark's state and rows."""
        for _ in range(10):
            self.batch()
        assert not self.incremental.is_running
        marks = [find_mark(record.headers) for record in self.records]
        return [
            (
                record.value["op"] if record.value else "d",
                record.key and record.key["id"],
                *((mark.state, mark.rows) if mark else ()),
            )
            for record, mark in zip(self.records, marks, strict=True)
        ]

    def signal(self, kind: str, **data: str) -> None:
        signal = parse_signal(self.connector, kind, json.dumps({"data-collections": ["public.t"], **data}))
        assert signal is not None
        self.incremental.signal(signal, [TABLE])


def test_the_last_record_counts_the_rows_and_changes_also_across_a_restart() -> None:
    capture = Capture([1, 2, 3])
    capture.incremental.reread(TABLE, "it was swapped")
    capture.batch()
    capture.restart()
    capture.batch(*capture.events.create([7], {}), *capture.events.delete([1], {}))
    capture.restart()
    capture.batch(*capture.events.delete([2], {}))
    assert capture.finish() == [
        ("r", 1, "reading", 0),
        ("r", 2, "reading", 0),
        ("c", 7, "reading", 0),
        ("d", 1),
        ("r", 3, "last", 4),
        ("d", 2, "read", 4),
    ]


def test_changes_from_before_the_cause_do_not_count_as_rows_that_exist() -> None:
    capture = Capture([1])
    capture.log_end = 5
    capture.incremental.reread(TABLE, "a partition was detached")
    capture.batch()
    capture.batch(*capture.events.create([9], {}))
    capture.place = 5
    assert capture.finish() == [("c", 9), ("r", 1, "last", 1)]


def test_a_row_is_repeated_if_the_last_chunk_is_empty() -> None:
    capture = Capture([1, 2])
    capture.signal("execute-snapshot")
    capture.batch()
    capture.batch()
    capture.restart()
    assert capture.finish() == [("r", 1, "reading", 0), ("r", 2, "reading", 0), ("r", 1, "read", 2)]


@pytest.mark.parametrize("batches", [0, 1])
def test_a_table_that_is_or_becomes_empty_ends_with_a_carrier(batches: int) -> None:
    capture = Capture([1, 2])
    capture.incremental.reread(TABLE, "it was swapped")
    for _ in range(batches):
        capture.batch()
    capture.keys = []
    assert capture.finish()[2 * batches :] == [("d", 0, "read", 2 * batches)]
    assert json.loads(capture.records[-1].headers[-1][1] or b"")["carrier"]


def test_a_second_cause_starts_again_with_a_greater_id() -> None:
    capture = Capture([1, 2, 3])
    capture.incremental.reread(TABLE, "one")
    capture.batch()
    capture.incremental.reread(TABLE, "two")
    assert capture.finish()[2:] == [("r", 1, "reading", 0), ("r", 2, "reading", 0), ("r", 3, "last", 3)]
    ids = [mark.id for record in capture.records if (mark := find_mark(record.headers))]
    assert ids[0] == ids[1] < ids[2] == ids[4]


def test_records_say_that_a_snapshot_was_stopped() -> None:
    capture = Capture([1, 2, 3])
    capture.signal("execute-snapshot")
    capture.batch()
    capture.signal("stop-snapshot")
    capture.batch(*capture.events.create([4], {}))
    assert capture.finish()[2:] == [("c", 4, "stopped", 0)]


@pytest.mark.parametrize("case", ["condition", "skipped deletes", "skipped truncates", "shared topic"])
def test_a_snapshot_that_proves_nothing_has_no_mark(case: str, caplog: pytest.LogCaptureFixture) -> None:
    capture = Capture([1], {"skipped.operations": case[8]} if case.startswith("skipped") else {})
    if case == "shared topic":
        capture.connector.topic = lambda *_: "all"  # type: ignore[method-assign]
        capture.tables.append(TableId("public", "u"))
    capture.signal("execute-snapshot", **({"additional-condition": "id < 2"} if case == "condition" else {}))
    assert capture.finish() == [("r", 1)]
    assert capture.connector.counts["unreported_removals"] == 1
    assert "sinks keep the rows that were removed from public.t" in caplog.text


@pytest.mark.parametrize(
    ("settings", "has_key", "expected"),
    [
        ({}, True, [("d", 0, "read", 0), ("c", 1, "read", 0)]),
        ({}, False, [("t", None, "read", 0), ("c", None, "read", 0)]),
        ({"skipped.operations": "none"}, True, [("t", None, "truncated", 0), ("c", 1, "truncated", 0)]),
        ({"skipped.operations": "t"}, True, [("c", 1)]),
        ({"moldau.reread.enabled": "false"}, True, [("c", 1)]),
    ],
)
def test_a_truncate_reaches_copies_unless_the_user_skips_it(
    settings: Mapping[str, str], has_key: bool, expected: list[tuple[Any, ...]]
) -> None:
    capture = Capture([], settings, has_key=has_key)
    capture.batch(*capture.history.truncated(capture.events, {}), *capture.events.create([1], {}))
    assert capture.finish() == expected


@pytest.mark.parametrize("case", ["no key", "cannot scan"])
def test_a_table_that_cannot_be_read_in_chunks_waits_for_a_blocking_snapshot(case: str) -> None:
    capture = Capture([1], has_key=case != "no key")
    capture.is_scannable = case != "cannot scan"
    capture.incremental.reread(TABLE, "it was swapped")
    assert capture.finish() == []
    capture.restart()
    assert capture.incremental.take_blocking() == [TABLE]


@pytest.mark.parametrize(
    "settings",
    [{"snapshot.mode": "no_data"}, {"snapshot.include.collection.list": "x"}, {"moldau.reread.enabled": "false"}],
)
def test_rows_that_the_user_does_not_want_are_not_read(
    settings: Mapping[str, str], caplog: pytest.LogCaptureFixture
) -> None:
    capture = Capture([1], settings)
    capture.incremental.reread(TABLE, "it was swapped")
    assert (capture.finish(), capture.connector.counts["skipped_rereads"]) == ([], 1)
    assert f"it was swapped. The table is not read again, because {next(iter(settings))}" in caplog.text


@pytest.mark.parametrize(
    ("is_quiet", "keys", "has_key", "expected"),
    [
        (True, [1, 2], True, [("c", 7), ("r", 1)]),
        (False, [1, 2], True, [("c", 7), ("c", 8)]),
        (True, [], True, [("c", 7)]),
        (True, [1], False, [("c", None)]),
    ],
)
def test_one_row_shows_the_new_columns_of_a_quiet_table(
    is_quiet: bool, keys: list[int], has_key: bool, expected: list[tuple[Any, ...]]
) -> None:
    capture = Capture(keys, has_key=has_key)
    earlier = capture.events.create([7], {})
    capture.history.altered(TABLE)
    capture.batch(*earlier, *([] if is_quiet else capture.events.create([8], {})))
    capture.restart()
    assert capture.finish() == expected
    assert [record.value["op"] == "r" for record in capture.records] == [
        REPEATED_ROW in record.headers for record in capture.records
    ]


@pytest.mark.parametrize("is_new", [False, True])
def test_only_rows_that_nobody_asked_for_are_named_as_repeated(is_new: bool) -> None:
    capture = Capture([1, 2, 3])
    if is_new:
        capture.incremental.add(TABLE)
    capture.incremental.reread(TABLE, "it was swapped")
    capture.batch()
    capture.restart()
    capture.batch(*capture.events.create([7], {}))
    capture.signal("execute-snapshot")
    capture.finish()
    repeated = [record.key["id"] for record in capture.records if REPEATED_TABLE in record.headers]
    assert (repeated, len(capture.records)) == ([] if is_new else [1, 2, 3], 7)


def test_a_stored_history_gives_the_same_headers() -> None:
    mark = '{"id":7,"topic":"p.public.t","state":"read","rows":2}'
    stored = f'[{{"table":["public","t"],"renames":[["a","b",5]],"mark":{mark}}}]'
    capture = Capture([], {"field.name.adjustment.mode": "avro"})
    capture.start({"moldau_table_history": stored})
    capture.history.renamed(TABLE, "c d", None, 6)
    expected = (("moldau.renames", b'[["a","b",5],["c_d",null,6]]'), ("moldau.snapshot", mark.encode()))
    assert capture.events.delete([1], {})[0].headers[-2:] == expected


def test_a_scan_of_an_earlier_release_continues_without_a_mark() -> None:
    capture = Capture([1, 2, 3])
    capture.start({"moldau_incremental": '{"scans":[{"table":["public","t"],"after":[2],"last":[3]}]}'})
    assert capture.finish() == [("r", 3)]


def test_the_position_forgets_tables_that_are_gone() -> None:
    capture = Capture([])
    capture.history.truncated(capture.events, {})
    for number in range(1000):
        table = TableId("public", f"staging_{number}")
        capture.history.truncated(TableEvents(capture.connector, table, [], [], INT32), {})
    capture.restart()
    assert find_mark(capture.events.headers.rows) is not None
    assert find_mark(capture.history.headers(TableId("public", "staging_0")).rows) is None


def test_changes_say_that_they_await_a_snapshot_until_it_covers_them() -> None:
    capture = Capture([1, 2, 3])
    capture.log_end = 5
    capture.incremental.reread(TABLE, "its key has changed")
    capture.restart()
    capture.batch(*capture.events.create([9], {}))
    capture.place = 5
    capture.batch()
    capture.batch(*capture.events.delete([1], {}))
    capture.finish()
    capture.batch(*capture.events.create([7], {}), *capture.events.delete([2], {}))
    assert [record.key["id"] for record in capture.records if AWAITS_SNAPSHOT in record.headers] == [9, 1]


def test_a_read_with_the_users_select_warns_of_the_columns_that_it_lacks(caplog):
    overrides = "snapshot.select.statement.overrides"
    Capture([1], {overrides: "public.t", f"{overrides}.public.t": "SELECT id FROM t"}).incremental.reread(TABLE, "why")
    assert "each unselected column becomes NULL" in caplog.text

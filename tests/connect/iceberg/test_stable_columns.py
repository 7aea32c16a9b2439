"""New columns are wide enough, existing ones keep their types, and a history follows renames."""

from __future__ import annotations

import json
from datetime import date
from typing import Any

import pytest
from msgspec.structs import replace

from moldau.connect.batching import TargetUnavailable
from moldau.connect.connector import BadRecords
from moldau.connect.converters.types_header import CAPTURE_HEADER
from moldau.connect.records import Schema, SinkRecord
from moldau.core.base.errors import ConfigError
from moldau.serialization.changes.placeholder import PLACEHOLDER
from moldau.serialization.changes.snapshot_marks import SnapshotMark, SnapshotState
from tests.support.apps.iceberg_lake import Lake
from tests.support.apps.s3_memory import drain, records_of

pytestmark = pytest.mark.slow

STABLE = {"moldau.stable.columns": "true"}
CREATES = "iceberg.tables.auto-create-enabled"
ID = 2**53 + 1
DAY = Schema("int32", name="io.debezium.time.Date")
RENAME = ["a", "b", 1]
DROP = ["b", None, 2]


def change(offset: int, row: dict[str, Any], *renames: Any, partition: int = 0, at_ms: int = 0) -> SinkRecord:
    fields = Schema("struct", True, fields=dict.fromkeys(row, Schema("string")))
    source = Schema("struct", fields={"connector": Schema("string")})
    schema = Schema("struct", fields={"op": Schema("string"), "after": fields, "source": source})
    value = {"op": "c", "after": row, "source": {"connector": "postgresql"}}
    headers = [("moldau.renames", json.dumps(renames).encode())] if renames else []
    return SinkRecord("logs", partition, offset, None, value, at_ms or offset, headers, schema)


def typed(offset: int, value: str | int, snapshot: int, state: str, partition: int = 0) -> SinkRecord:
    """Return a change of the column `v`, which has the type of `value`."""
    record = change(offset, {"v": value}, partition=partition)
    row = Schema("struct", True, fields={"v": Schema("string" if isinstance(value, str) else "int32")})
    schema = Schema("struct", fields={**record.value_schema.fields, "after": row})
    return replace(record, value_schema=schema, headers=[SnapshotMark(snapshot, "logs", SnapshotState(state)).header])


def afters(lake: Lake) -> list[dict[str, Any]]:
    return [row["after"] for row in sorted(lake.rows(), key=lambda row: row["moldau_offset"])]


def test_whole_numbers_keep_later_fractions_and_ids_keep_their_digits(lake: Lake) -> None:
    sink = lake.sink(STABLE | {"iceberg.tables.default-partition-by": "bucket(n, 2)"})
    values = [{"n": 0, "took": 12, "id": ID, "sizes": [1]}, {"n": 1, "took": 0.25, "id": ID + 2, "sizes": [0.5]}]
    drain(sink, records_of(values[:1]))
    drain(sink, records_of(values[1:], 1))
    assert lake.rows() == values


def test_a_history_gets_a_new_column_before_it_has_a_value(lake: Lake) -> None:
    drain(lake.sink(STABLE), [change(0, {"a": "x"})])
    drain(lake.sink(STABLE), [change(1, {"a": "y", "b": None})])
    assert afters(lake) == [{"a": "x", "b": None}, {"a": "y", "b": None}]


def test_a_table_is_created_unasked_and_only_such_a_table_gets_columns(lake: Lake) -> None:
    with pytest.raises(ConfigError, match="does not exist"):
        lake.sink(STABLE | {CREATES: "false"})
    del lake.settings[CREATES]
    drain(lake.sink(STABLE), records_of([{"n": 0}]))
    drain(lake.sink(STABLE), records_of([{"n": 1, "more": "a"}], 1))
    assert lake.rows() == [{"n": 0, "more": None}, {"n": 1, "more": "a"}]
    with lake.table.transaction() as transaction:
        transaction.remove_properties("moldau.created")
    with pytest.raises(BadRecords, match="has no column 'other'"):
        lake.sink(STABLE).put(records_of([{"n": 2, "other": "a"}], 2))


def test_a_declared_float_gets_a_double_column(lake: Lake) -> None:
    schema = Schema("struct", fields={"a": Schema("float"), "b": Schema("double")})
    drain(lake.sink(STABLE), records_of([{"a": 0.5, "b": 0.1}], value_schema=schema))
    assert lake.rows() == [{"a": 0.5, "b": 0.1}]


def test_an_existing_column_keeps_its_type_and_a_new_one_gets_the_declared_type(lake: Lake) -> None:
    def records(row: dict[str, int], start: int) -> list[SinkRecord]:
        schema = Schema("struct", fields=dict.fromkeys(row, DAY))
        return records_of([row], start, value_schema=schema, headers=[(CAPTURE_HEADER, b"postgresql")])

    drain(lake.sink(), records({"old": 1}, 0))
    drain(lake.sink(STABLE), records({"old": 2, "new": 2}, 1))
    assert sorted(lake.rows(), key=lambda row: row["old"]) == [
        {"old": 1, "new": None},
        {"old": 2, "new": date(1970, 1, 3)},
    ]


@pytest.mark.parametrize("evolves", [True, False])
def test_a_placeholder_without_its_envelope_does_not_stop_an_existing_table(lake: Lake, evolves: bool) -> None:
    schema = Schema("struct", fields={"text": Schema("string")})
    captured = {"value_schema": schema, "headers": [(CAPTURE_HEADER, b"postgresql")]}
    drain(lake.sink(), records_of([{"text": "long"}], **captured))
    sink = lake.sink(STABLE | {"iceberg.tables.evolve-schema-enabled": str(evolves)})
    drain(sink, records_of([{"text": PLACEHOLDER}], 1, **captured))
    assert ({"text": None, "moldau_unchanged": {"text": True}} if evolves else {"text": PLACEHOLDER}) in lake.rows()
    assert ("REPLICA IDENTITY FULL" in sink.differences()) is not evolves


def test_tasks_that_add_a_column_with_different_types_agree(lake: Lake) -> None:
    def record(partition: int, offset: int, name: str, value: Any, kind: Any) -> list[SinkRecord]:
        schema = Schema("struct", fields={name: Schema(kind)})
        headers = [(CAPTURE_HEADER, b"postgresql")]
        return [SinkRecord("logs", partition, offset, None, {name: value}, 0, headers, schema)]

    first = lake.sink(STABLE)
    drain(first, record(0, 0, "id", 1, "int32"))
    second = lake.sink(STABLE, partition=1)
    drain(first, record(0, 1, "v", 1, "int32"))
    with pytest.raises(TargetUnavailable):
        second.put(record(1, 0, "v", "x", "string"))
    drain(second, record(1, 0, "v", "x", "string"))
    assert {"id": None, "v": None, "v__text": "x"} in lake.rows()


def test_a_new_type_is_reported_until_a_snapshot_gives_it_the_name(lake: Lake) -> None:
    drain(lake.sink(STABLE), [typed(0, 0, 10, "last"), typed(1, "1", 10, "read")])
    assert lake.sink(STABLE | {"moldau.accepted.columns": "v__text"}).differences() == ""
    sink = lake.sink(STABLE)
    assert "values of v are in v__text," in sink.differences()
    drain(sink, [typed(2, "2", 20, "reading")])
    assert "moldau connector snapshot" in sink.differences()
    drain(sink, [typed(3, "3", 20, "read")])
    assert sink.differences() == ""
    assert afters(lake) == [{"v": None, "v__long": 0}] + [{"v": text, "v__long": None} for text in "123"]

    drain(sink, [typed(4, 4, 20, "read")])
    assert "values of v are in v__long," in sink.differences()
    drain(sink, [typed(5, 5, 30, "last")])
    assert (sink.differences(), afters(lake)[-1]) == ("", {"v": 5, "v__text": None})


@pytest.mark.parametrize("order", [(0, 1, 2), (1, 0, 2), (1, 2, 0)])
def test_the_newest_type_gets_the_name_in_any_order_of_partitions(lake: Lake, order: tuple[int, ...]) -> None:
    records = [typed(0, 0, 10, "last"), typed(1, "1", 20, "reading", 1), typed(2, "2", 20, "last", 1)]
    sinks = lake.sink(STABLE), lake.sink(STABLE, partition=1)
    for index in order:
        drain(sinks[records[index].partition], [records[index]])
    assert [row["v"] for row in afters(lake)] == [None, "1", "2"]
    assert [sink.differences() for sink in sinks] == ["", ""]


@pytest.mark.parametrize("states", [("reading", "last"), ("read", "reading", "read")])
def test_a_type_that_changes_before_the_end_of_a_snapshot_is_reported(lake: Lake, states: tuple[str, ...]) -> None:
    records = [typed(offset, "1" if offset == 1 else offset, 10, state) for offset, state in enumerate(states)]
    drain(sink := lake.sink(STABLE), records)
    assert "values of v are in v__text," in sink.differences()


def test_a_late_record_of_another_task_reaches_the_renamed_column(lake: Lake) -> None:
    first, second = lake.sink(STABLE), lake.sink(STABLE, partition=1)
    drain(first, [change(0, {"a": "0"}), change(2, {"b": "2"}, RENAME), change(3, {"b": "3"}, RENAME, DROP)])
    drain(second, [change(1, {"a": "1"}, partition=1), change(4, {"b": "4"}, RENAME, DROP, partition=1)])
    old = [{"moldau_dropped_b": text, "b": None} for text in "012"]
    assert afters(lake) == old + [{"moldau_dropped_b": None, "b": text} for text in "34"]


def test_renames_from_before_the_table_change_nothing(lake: Lake) -> None:
    drain(lake.sink(STABLE), [change(0, {"b": "0"}, DROP)])
    drain(lake.sink(STABLE), [change(1, {"b": "1"}, DROP)])
    assert afters(lake) == [{"b": "0"}, {"b": "1"}]


def test_a_stored_rename_applies_only_to_earlier_records(lake: Lake) -> None:
    drain(lake.sink(STABLE), [change(0, {"b": "0"})])
    with lake.table.transaction() as transaction:
        transaction.set_properties({"moldau.rename.0123456789abcdef": '[50,0,"logs","a","b","1","b"]'})
    drain(lake.sink(STABLE), [change(1, {"a": "1"}, at_ms=40), change(2, {"a": "2"}, at_ms=60)])
    assert afters(lake) == [{"b": "0", "a": None}, {"b": "1", "a": None}, {"b": None, "a": "2"}]

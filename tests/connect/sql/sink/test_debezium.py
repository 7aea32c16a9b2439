"""Both sinks apply Debezium's change events."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from datetime import datetime
from typing import Any

import pytest
from msgspec import structs

from moldau.connect import BadSettings, Schema, SinkRecord
from moldau.connect.runtime.plugins import find
from moldau.connect.sql.postgresql.dialect import PostgreSQL
from moldau.connect.sql.sink.debezium import DebeziumSqlSink
from moldau.connect.testing import MemoryGroup
from moldau.serialization.changes.placeholder import PLACEHOLDER, Placeholder
from tests.connect.sql.conftest import Target, on_servers
from tests.connect.sql.sink.test_connector import MAKE, UPSERT, run

APPLY = {"insert.mode": "upsert", "primary.key.mode": "record_key", "schema.evolution": "basic"}
APPLY |= {"delete.enabled": "true", "truncate.enabled": "true"}
ROW = {"id": Schema("int32"), "note": Schema("string", optional=True), "raw": Schema("bytes", optional=True)}
UNCHANGED = {"note": PLACEHOLDER, "raw": PLACEHOLDER.encode()}


def event(op: str, key: int | None, fields: Mapping[str, Schema] = ROW, lsn: int = 1, **row: Any) -> SinkRecord:
    source = {"connector": "postgresql", "schema": "public", "table": "Orders", "lsn": lsn}
    after = dict.fromkeys(fields) | {"id": key, **row} if op in "cru" else None
    value = {"before": {"id": key} if op == "d" else None, "after": after, "source": source, "op": op, "ts_ms": 5}
    rows = Schema("struct", True, "t.Value", fields)
    schema = Schema("struct", name="t.Envelope", fields={"before": rows, "after": rows, "op": Schema("string")})
    key_schema = Schema("struct", fields={"id": ROW["id"]})
    return SinkRecord("t", 0, 0, key and {"id": key}, value, value_schema=schema, key_schema=key_schema)


def tombstone(key: int) -> SinkRecord:
    return SinkRecord("t", 0, 0, {"id": key}, None)


def key_change(old: int, new: int, lsn: int, **row: Any) -> list[SinkRecord]:
    delete = structs.replace(event("d", old, lsn=lsn), headers=[("__debezium.newkey", b'{"id":%d}' % new)])
    create = structs.replace(event("c", new, lsn=lsn, **row), headers=[("__debezium.oldkey", b'{"id":%d}' % old)])
    return [delete, tombstone(old), create]


def numbered(*given: SinkRecord, **changes: Any) -> list[SinkRecord]:
    return [structs.replace(record, offset=offset, **changes) for offset, record in enumerate(given)]


def apply(target: Target, given: list[SinkRecord], settings: Mapping[str, str] = APPLY, batch: int = 500) -> list[int]:
    """The offsets of the rejected records."""
    group = MemoryGroup(given)
    group.run(DebeziumSqlSink("c", {"connection.url": target.url, **settings}), batch=batch)
    return [each.offset for each in group.refused]


HISTORY = numbered(
    event("r", 9, note="gone"),
    event("t", None),
    event("r", 1, note="a", raw=b"\0"),
    event("c", 2, note="b", raw=b"\1"),
    event("c", 3, note="c"),
    event("u", 1, note=PLACEHOLDER, raw=b"\2"),
    event("d", 3),
    tombstone(3),
    *key_change(2, 4, 10, **UNCHANGED),
    *key_change(4, 5, 11, note="e", raw=UNCHANGED["raw"]),
    *key_change(1, 6, 12, note="f", raw=b"\3"),
    event("u", 6, **UNCHANGED),
)
FINAL = [(5, "e", b"\1"), (6, "f", b"\3")]


@pytest.mark.parametrize("batch", [1, 100])
def test_a_change_history_gives_the_same_table_in_any_batches(target: Target, batch: int) -> None:
    assert apply(target, HISTORY, batch=batch) == []
    assert target.sql("SELECT * FROM t ORDER BY id") == FINAL
    assert target.sql("SELECT * FROM moldau_connect_key_changes") == []


def test_a_change_history_is_applied_through_the_generic_dialect(generic: Target) -> None:
    assert run(generic, UPSERT | MAKE, HISTORY, batch=3).refused == []
    assert generic.sql("SELECT * FROM t ORDER BY id") == FINAL


def test_a_key_change_keeps_unchanged_values_if_its_create_comes_first(sqlite: Target) -> None:
    delete, _, create = key_change(1, 2, 10, **UNCHANGED)
    apply(sqlite, numbered(event("c", 1, note="a", raw=b"b"), create, delete), batch=1)
    assert sqlite.sql("SELECT * FROM t") == [(2, "a", b"b")]


def test_a_stored_key_change_is_completed(sqlite: Target) -> None:
    sqlite.sql("CREATE TABLE t (id int PRIMARY KEY, note text, raw blob)")
    sqlite.sql("CREATE TABLE moldau_connect_key_changes (id varchar(64) PRIMARY KEY, content blob)")
    saved = "effa1329a83266fcb36b9df0b90909921ea721db3acf95f33dbf638b244229b4"
    sqlite.sql(f"INSERT INTO moldau_connect_key_changes VALUES ('{saved}', x'82a46e6f7465a161a3726177c40162')")
    apply(sqlite, numbered(key_change(1, 2, 10, **UNCHANGED)[2]))
    assert sqlite.sql("SELECT * FROM t") == [(2, "a", b"b")]


def test_the_placeholder_is_recognized_in_each_type() -> None:
    text = PLACEHOLDER
    content = PLACEHOLDER.encode()
    forms = [text, content, base64.b64encode(content).decode(), [text], [content], list(content), {text: text}]
    forms += [f'{{"{text}":"{text}"}}', ["b68a35a7-17ad-35b3-af2a-ae46edb4545a"]]
    others = [None, 1, "", [], [text, text], {}, f" {text}"]
    row = {str(number): value for number, value in enumerate(forms + others)}
    assert Placeholder(text).fields(row) == list(row)[: len(forms)]
    assert Placeholder("hex:00ff").fields({"a": b"\0\xff", "b": content}) == ["a"]


def test_flattened_events_keep_unchanged_values_too(sqlite: Target) -> None:
    flat = [structs.replace(each, value=each.value["after"], value_schema=None) for each in HISTORY[2:6]]
    run(sqlite, UPSERT | MAKE, flat)
    assert sqlite.sql("SELECT note, raw FROM t WHERE id = 1") == [("a", b"\2")]


def test_without_schemas_only_times_are_ambiguous(sqlite: Target) -> None:
    sqlite.sql("CREATE TABLE t (id int PRIMARY KEY, day date, at timestamp)")
    given = [event("c", 1, {}, day=1, at="2026-03-01T12:00:00Z"), event("c", 2, {}, day=1, at=1_000_000)]
    assert apply(sqlite, numbered(*given, value_schema=None, key_schema=None)) == [1]
    assert sqlite.sql("SELECT * FROM t") == [(1, "1970-01-02", "2026-03-01 12:00:00")]


def test_disabled_deletes_are_skipped_by_debezium_and_rejected_by_confluent(sqlite: Target) -> None:
    given = numbered(event("c", 1), event("d", 1), tombstone(1), event("t", None))
    assert apply(sqlite, given, APPLY | {"delete.enabled": "false", "truncate.enabled": "false"}) == []
    sqlite.sql("DELETE FROM moldau_connect_offsets")
    assert [each.offset for each in run(sqlite, UPSERT | {"delete.enabled": "false"}, given).refused] == [1, 2, 3]
    assert sqlite.sql("SELECT id FROM t") == [(1,)]


def test_a_table_of_events_stays_one(sqlite: Target) -> None:
    given = numbered(event("c", 1), event("d", 1))
    run(sqlite, MAKE, given[:1])  # without a key, a new table logs the events
    run(sqlite, MAKE | UPSERT | {"insert.mode": "insert"}, given)
    assert sqlite.sql("SELECT op, after ->> 'id' FROM t") == [("c", 1), ("d", None)]


def test_other_records_of_debezium_are_skipped(sqlite: Target) -> None:
    source = {"connector": "mysql"}
    others = [
        SinkRecord("__debezium-heartbeat.db", 0, 0, {"serverName": "db"}, {"ts_ms": 1}),
        SinkRecord("db", 0, 0, None, {"source": source, "ddl": "DROP TABLE t", "tableChanges": []}),
        SinkRecord("tx", 0, 0, None, {"status": "END", "id": "1", "event_count": 0, "data_collections": []}),
        SinkRecord("db.message", 0, 0, None, {"source": source, "op": "m", "message": {}}),
    ]
    assert apply(sqlite, others) == []
    assert sqlite.sql("SELECT name FROM sqlite_master WHERE type = 'table'") == [("moldau_connect_offsets",)]
    assert sqlite.sql("SELECT sum(next_offset) FROM moldau_connect_offsets") == [(4,)]


@on_servers
@pytest.mark.parametrize("batch", [1, 2, 100])
def test_an_added_column_gets_its_default_in_old_rows(target: Target, batch: int) -> None:
    wider = ROW | {"state": Schema("string", default="open")}
    wider["made"] = Schema("int64", name="io.debezium.time.MicroTimestamp", default=0)  # DEFAULT now()
    old = [event("c", key) for key in (1, 2, 3)]
    dropped = [event("u", 4, note="the source has dropped both"), event("c", 5)]
    assert apply(target, numbered(*old, event("c", 4, wider, state="paid"), *dropped), batch=batch) == []
    assert target.sql("SELECT state FROM t ORDER BY id") == [("open",)] * 3 + [("paid",), (None,)]
    assert target.sql("SELECT count(made) FROM t") == [(0,)]


def test_an_added_column_gets_its_default_in_old_rows_of_a_later_partition(sqlite: Target) -> None:
    wider = ROW | {"due": Schema("int32", name="io.debezium.time.Date", default=2)}
    given = [*numbered(event("c", 1), event("c", 2, wider, due=1)), *numbered(event("c", 3), partition=1)]
    sink = DebeziumSqlSink("c", {"connection.url": sqlite.url, **APPLY})
    MemoryGroup(given).run(sink, batch=1)
    assert sqlite.sql("SELECT due FROM t ORDER BY id") == [("1970-01-03",), ("1970-01-02",), ("1970-01-03",)]


@pytest.mark.parametrize(
    ("settings", "table", "columns"),
    [
        ({}, "db_orders", ["id", "note", "raw", "big"]),
        ({"table.name.format": "${source.schema}.x_${source.table}"}, "x_orders", ["id", "note", "raw", "big"]),
        ({"quote.identifiers": "true", "field.include.list": "Big,other:note"}, "db_Orders", ["id", "Big"]),
        ({"field.exclude.list": "db.Orders:raw,other:note"}, "db_orders", ["id", "note", "big"]),
    ],
)
def test_settings_choose_the_table_and_column_names(
    postgresql: Target, settings: dict[str, str], table: str, columns: list[str]
) -> None:
    given = numbered(event("c", 1, ROW | {"Big": ROW["note"]}), tombstone(2), topic="db.Orders")
    assert apply(postgresql, given, APPLY | settings) == []
    found = f"SELECT column_name FROM information_schema.columns WHERE table_name = '{table}' ORDER BY ordinal_position"
    assert [name for (name,) in postgresql.sql(found)] == columns


def test_a_zone_moves_instants_but_not_wall_clock_times(sqlite: Target) -> None:
    fields = {"local": Schema("int64", name="io.debezium.time.Timestamp")}
    fields["at"] = Schema("string", name="io.debezium.time.ZonedTimestamp")
    given = numbered(event("c", 1, fields, local=0, at="1970-01-01T00:00:00Z"))
    apply(sqlite, given, APPLY | {"use.time.zone": "Asia/Tokyo"})
    assert sqlite.sql("SELECT local, at FROM t") == [(str(datetime(1970, 1, 1)), str(datetime(1970, 1, 1, 9)))]


def test_events_are_copied_in_bulk(postgresql: Target, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(PostgreSQL, "_upsert_each")
    given = [event("c", key, note="a") for key in range(1, 151)] + [
        event("u", key, **UNCHANGED) for key in range(1, 151)
    ]
    assert apply(postgresql, numbered(*given, *key_change(1, 200, 7, note="b"))) == []
    assert postgresql.sql("SELECT note, count(*) FROM t GROUP BY 1 ORDER BY 1") == [("a", 149), ("b", 1)]


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"insert.mode": "update"}, "primary.key.mode"),
        ({"table.name.format": "${table}"}, "table.name.format"),
        ({"table.name.format": "a", "collection.name.format": "b"}, "table.name.format"),
        ({"database.time_zone": "Mars"}, "database.time_zone"),
        ({"field.include.list": "a", "field.exclude.list": "b"}, "field.exclude.list"),
        ({"column.naming.strategy": "com.example.Snake"}, "column.naming.strategy"),
        ({"unavailable.value.placeholder": "hex:z"}, "unavailable.value.placeholder"),
    ],
)
def test_settings_are_rejected_by_name(settings: dict[str, str], named: str) -> None:
    with pytest.raises(BadSettings) as caught:
        find("io.debezium.connector.jdbc.JdbcSinkConnector")("c", {"connection.url": "jdbc:sqlite:/a.db", **settings})
    assert list(caught.value.problems) == [named]

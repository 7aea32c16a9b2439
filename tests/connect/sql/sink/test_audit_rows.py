"""The stored fields decide whether a record without `source.connector` is a row or a change event."""

from __future__ import annotations

import pytest

from moldau.connect import SinkRecord
from tests.connect.sql.sink.test_connector import run
from tests.connect.sql.sink.test_debezium import APPLY, apply, numbered

BY_KEY = {"insert.mode": "upsert", "pk.mode": "record_key", "delete.enabled": "true", "auto.create": "true"}
WHOLE = 'id integer PRIMARY KEY, who text, op text, source text, "before" text, "after" text'
STORED = [(1, "c"), (2, "u"), (3, "d")]
in_any_batches = pytest.mark.parametrize("batch", [1, 100])


def record(key: int, op: str, row: dict[str, object], **fields: object) -> SinkRecord:
    rows = {"before": row if op != "c" else None, "after": row if op != "d" else None}
    return SinkRecord("t", 0, 0, {"id": key}, {"op": op, "source": {"app": "crm"}, **rows, **fields})


def trail(**row: object) -> list[SinkRecord]:
    """Return the audit records of one changed row."""
    return numbered(*(record(key, op, {"id": 40, **row}, id=key, who="eve") for key, op in STORED))


@in_any_batches
@pytest.mark.parametrize("row", [{}, {"name": "a", "source": "fair"}])
@pytest.mark.parametrize(
    ("settings", "columns"),
    [
        (BY_KEY | {"fields.whitelist": "id,op"}, None),
        (BY_KEY | {"fields.whitelist": "id,who,op,source"}, WHOLE),
        (BY_KEY, WHOLE),
        ({"pk.mode": "record_value", "pk.fields": "id,op", "auto.evolve": "true"}, "id integer, op text"),
    ],
)
def test_a_sink_that_is_told_to_store_the_operation_stores_rows(sqlite, settings, columns, row, batch):
    if columns:
        sqlite.sql(f"CREATE TABLE t ({columns})")
    assert not run(sqlite, settings, trail(**row), batch=batch).refused
    assert sqlite.sql("SELECT id, op FROM t ORDER BY id") == STORED


def test_a_new_table_that_gets_only_the_changed_rows_is_reported_once(sqlite, caplog):
    run(sqlite, BY_KEY, trail(name="a"), batch=1)
    assert caplog.text.count("moldau.envelopes=store") == 1


def test_the_id_may_be_only_in_the_key(sqlite):
    records = numbered(*(record(key, op, {"id": 40, "name": "a"}) for key, op in STORED))
    run(sqlite, BY_KEY | {"fields.whitelist": "id,op"}, records)
    assert sqlite.sql("SELECT * FROM t ORDER BY id") == [(op, key) for key, op in STORED]


def test_any_listed_field_that_the_changed_row_lacks_makes_it_a_row(sqlite):
    run(sqlite, BY_KEY | {"fields.whitelist": "id,who"}, trail(name="a"))
    assert sqlite.sql("SELECT who FROM t") == [("eve",)] * 3


@pytest.mark.parametrize(
    ("settings", "columns"),
    [
        ({}, WHOLE),
        ({"field.include.list": "t:id,t:op"}, None),
        ({"field.exclude.list": "source,before,after"}, "id integer PRIMARY KEY, who text, op text"),
    ],
)
def test_debeziums_sink_stores_them_too(sqlite, settings, columns):
    if columns:
        sqlite.sql(f"CREATE TABLE t ({columns})")
    assert not apply(sqlite, trail(name="a"), APPLY | settings)
    assert sqlite.sql("SELECT id, op FROM t ORDER BY id") == STORED


@in_any_batches
@pytest.mark.parametrize(
    ("row", "whitelist"),
    [
        ({"op": "sale", "source": "fair"}, ""),
        ({"op": "sale", "source": "fair"}, "id,op,source"),
        ({"name": "a"}, "id,name,source"),
        ({"version": 3}, ""),
    ],
)
def test_events_are_applied_if_columns_have_the_names_of_envelope_fields(sqlite, row, whitelist, batch):
    creates = [record(key, "c", {"id": key, **row}, version=1) for key in (1, 2)]
    events = numbered(*creates, record(1, "d", {"id": 1}, version=1))
    assert not run(sqlite, BY_KEY | {"fields.whitelist": whitelist}, events, batch=batch).refused
    assert sqlite.sql("SELECT * FROM t") == [(2, *row.values())]


def test_the_setting_applies_them_regardless(sqlite):
    run(sqlite, BY_KEY | {"fields.whitelist": "id,op", "moldau.envelopes": "apply"}, trail())
    assert sqlite.sql("SELECT * FROM t") == [(1,), (2,)]

"""The settings of Confluent's sink that change what is written."""

from __future__ import annotations

from datetime import UTC, date, datetime

import pytest

from moldau.connect import BadRecords, BadSettings, Schema
from moldau.connect.sql.sink.connector import SqlSink
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.test_connector import MAKE, UPSERT, records, run


@pytest.mark.parametrize("count", [2, 150])
def test_update_inserts_nothing(target: Target, count: int) -> None:
    target.sql("CREATE TABLE t (id int PRIMARY KEY, a int, b int)")
    target.sql("INSERT INTO t VALUES (0, 0, 0), (1, 0, 0)")
    run(target, UPSERT | {"insert.mode": "update"}, records(*((key + 1, {"a": 7}) for key in range(count))), batch=200)
    assert target.sql("SELECT * FROM t ORDER BY id") == [(0, 0, 0), (1, 7, 0)]


def test_time_zones_timestamp_fields_and_unquoted_names_are_applied(postgresql: Target) -> None:
    postgresql.sql("CREATE TABLE orders (local timestamp, zoned timestamptz, day date)")
    settings = MAKE | {"db.timezone": "America/New_York", "quote.sql.identifiers": "never"}
    settings |= {"timestamp.fields.list": "Made", "replace.null.with.default": "true"}
    noon = datetime(2026, 7, 1, 12, tzinfo=UTC)
    value = {"local": noon, "zoned": "2026-07-01 08:00:00", "day": date(2026, 7, 1), "Made": 1, "state": None}
    schema = Schema("struct", fields={"state": Schema("string", optional=True, default="open")})
    run(postgresql, settings, records((None, value), topic="Orders", value_schema=schema))
    found = postgresql.sql("SELECT local::text, zoned, day::text, made::text, state FROM orders")
    assert found == [("2026-07-01 08:00:00", noon, "2026-07-01", "1969-12-31 19:00:00.000001", "open")]
    with pytest.raises(BadSettings, match=r"date\.timezone: .* a day early"):
        SqlSink("c", {"connection.url": postgresql.url, **settings, "date.timezone": "DB_TIMEZONE"})


def test_trimmed_errors_show_no_values(sqlite: Target) -> None:
    sqlite.sql("CREATE TABLE t (n int)")
    sink = SqlSink("c", {"connection.url": sqlite.url, "trim.sensitive.log": "true"})
    sink.start()
    with pytest.raises(BadRecords) as caught:
        sink.put(records((None, {"n": "secret"})))
    sink.stop()
    assert "secret" not in str(caught.value)
    assert caught.value.__cause__ is None

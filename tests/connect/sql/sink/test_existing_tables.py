"""A sink that works keeps working: log records may gain fields, and the sinks of release 0.2 may round."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import UTC, date, datetime
from decimal import Decimal
from typing import Any

import pytest

from moldau.connect import BadRecords, Schema, SinkRecord, TopicPartition
from moldau.connect.records import RowRecords, Rows
from moldau.connect.sql.sink.connector import SqlSink
from moldau.connect.sql.sink.tables import UnusableTable
from tests.connect.matrices import prove_off_diagonal
from tests.connect.sql.conftest import Target, on_servers
from tests.connect.sql.sink.test_offsets_table import WITHOUT_TOPIC_IDS

PLACE = TopicPartition("t", 0)
LINE = {"timestamp": 1, "severity": "info", "message": "a", "file": "f"}
LOG_TABLE = 'CREATE TABLE t ("timestamp" bigint, severity text, message text, file text)'
CREATES = {"auto.create": "true"}


@contextmanager
def started(url: str, settings: dict[str, str] | None = None, name: str = "c") -> Iterator[SqlSink]:
    sink = SqlSink(name, {"connection.url": url, **(settings or {})})
    try:
        sink.start()
        sink.open([PLACE])
        yield sink
    finally:
        sink.stop()


def records(*values: dict[str, Any], schema: Schema | None = None) -> Sequence[SinkRecord]:
    return [SinkRecord("t", 0, offset, None, value, value_schema=schema) for offset, value in enumerate(values)]


def rows(*values: dict[str, Any]) -> Sequence[SinkRecord]:
    content = Rows(tuple(values[0]), [tuple(value.values()) for value in values])
    return RowRecords("t", content, {PLACE: len(values)}, records(*values).__getitem__)


batches = pytest.mark.parametrize("batch", [records, rows])


@batches
def test_a_sink_that_creates_tables_stores_the_new_fields_of_log_records(target: Target, batch: Any) -> None:
    target.sql(LOG_TABLE)
    with started(target.url, CREATES) as sink:
        sink.put(batch(LINE | {"timestamp_missing": True, "any name": 7}))
        sink.put(batch(LINE | {"message": "b", "any name": "seven"}))
    assert target.sql('SELECT timestamp_missing, "any name" FROM t ORDER BY message') == [(True, "7"), (None, "seven")]
    assert not sink.counts["omitted_log_fields"]


@on_servers
@batches
@pytest.mark.parametrize("settings", [{}, CREATES | {"auto.evolve": "false"}])
def test_a_table_that_must_not_change_gets_the_rest_of_a_log_record_and_a_warning(
    target: Target, batch: Any, settings: dict[str, str], caplog: pytest.LogCaptureFixture
) -> None:
    target.sql(LOG_TABLE)
    with started(target.url, settings) as sink:
        sink.put(batch(LINE | {"logger": "x"}, LINE | {"logger": None}))
        sink.put(batch(LINE | {"logger": "y"}))
        assert target.sql("SELECT * FROM t") == [tuple(LINE.values())] * 3
        target.sql("ALTER TABLE t ADD logger text")
        sink.put(batch(LINE | {"logger": "z"}))
    assert target.sql("SELECT logger FROM t WHERE logger IS NOT NULL") == [("z",)]
    assert sink.counts["omitted_log_fields"] == 2
    assert caplog.text.count("the table t lacks the field 'logger'") == 1


@pytest.mark.parametrize(
    "value",
    [{"message": "b", "timestamp": 2, "pid": 1}, LINE | {"severity": "sev-1", "pid": 1}],
    ids=["with fewer fields", "with another severity"],
)
def test_any_other_record_is_rejected_for_a_field_without_a_column(sqlite: Target, value: dict[str, Any]) -> None:
    sqlite.sql(LOG_TABLE)
    with started(sqlite.url) as sink, pytest.raises(BadRecords, match="has no column pid") as raised:
        sink.put(records(LINE | {"pid": 1}, value))
    assert list(raised.value.reasons) == [1]


@on_servers
@batches
def test_a_level_or_time_that_its_column_cannot_store_is_left_out(
    target: Target, batch: Any, caplog: pytest.LogCaptureFixture
) -> None:
    target.sql(LOG_TABLE.replace("file text", 'file text, level bigint, "time" double precision'))
    precise = "2026-01-05T10:11:12.123456789Z"
    with started(target.url) as sink:
        sink.put(batch(LINE | {"level": "info", "time": 0.25}, LINE | {"message": "b", "level": 200, "time": precise}))
    assert target.sql('SELECT level, "time" FROM t ORDER BY message') == [(None, 0.25), (200, None)]
    assert sink.counts["omitted_log_fields"] == 2
    assert "cannot store some values of the field 'level'" in caplog.text


@on_servers
@pytest.mark.parametrize("settings", [{}, CREATES, {"auto.evolve": "true"}])
def test_a_key_of_all_fields_does_not_grow_with_a_log_record(target: Target, settings: dict[str, str]) -> None:
    key = ', PRIMARY KEY ("timestamp", severity, message, file))'
    target.sql(LOG_TABLE.replace("text", "varchar(20)").removesuffix(")") + key)
    with started(target.url, settings | {"pk.mode": "record_value", "insert.mode": "upsert"}) as sink:
        for _ in range(2):
            sink.put(records(LINE | {"level": "INFO"}, LINE | {"message": "b"}))
    assert target.sql("SELECT message FROM t ORDER BY message") == [("a",), ("b",)]


@batches
def test_a_field_of_a_log_record_is_left_out_of_a_generated_column(target: Target, batch: Any) -> None:
    target.sql(LOG_TABLE.replace("file text", "file text, level text GENERATED ALWAYS AS (upper(severity)) STORED"))
    with started(target.url) as sink:
        sink.put(batch(LINE | {"level": "notice"}))
    assert (target.sql("SELECT level FROM t"), sink.counts["omitted_log_fields"]) == ([("INFO",)], 1)


PRECISE = LINE | {"timestamp": 1_767_607_872_123, "time": "2026-01-05T10:11:12.123456Z", "level": "INFO"}


def with_columns(columns: str) -> str:
    return f"{LOG_TABLE.removesuffix(')')}, {columns})"


@batches
@pytest.mark.parametrize("settings", [{}, {"db.timezone": "Europe/Prague"}, {"moldau.log.columns.required": "true"}])
def test_a_kept_time_without_a_zone_is_the_instant_of_the_timestamp(
    postgresql: Target, batch: Any, settings: dict[str, str]
) -> None:
    postgresql.sql(with_columns('level text, "time" timestamptz, ts timestamp'))
    local = ["2026-01-05 19:11:12.123456", "2026-01-05T06:41:12.123456", "2026-01-05 10:11:12.123456"]
    with started(postgresql.url, settings) as sink:
        sink.put(batch(*(PRECISE | {"time": text, "ts": text} for text in local)))
    instant = datetime.fromisoformat(str(PRECISE["time"]))
    assert postgresql.sql('SELECT "time", ts FROM t') == [(instant, datetime.fromisoformat(text)) for text in local]


def test_any_other_time_without_a_zone_is_in_the_zone_of_the_database(postgresql: Target) -> None:
    postgresql.sql(with_columns('level text, "time" timestamptz'))
    values = [
        PRECISE | {"time": "2026-01-05 19:11:13.123456"},
        PRECISE | {"time": "2026-01-05 19:11:12", "timestamp": 1_767_607_872_000},
        {"time": "2026-01-05 19:11:12.123456", "timestamp": PRECISE["timestamp"]},
    ]
    with started(postgresql.url) as sink:
        sink.put(records(*values))
    assert [at.astimezone(UTC).hour for (at,) in postgresql.sql('SELECT "time" FROM t')] == [19] * 3


@batches
@pytest.mark.parametrize(
    ("value", "settings", "stored"),
    [
        (LINE, {}, 1),
        (LINE, {"fields.whitelist": "id,message"}, 777),
        (LINE, {"pk.mode": "record_value", "pk.fields": "id"}, 777),
        ({"message": "a row"}, {}, 777),
    ],
)
def test_the_id_of_a_line_does_not_override_an_identity_column_unless_a_setting_names_it(
    postgresql: Target, batch: Any, value: dict[str, Any], settings: dict[str, str], stored: int
) -> None:
    postgresql.sql(with_columns("id bigint GENERATED ALWAYS AS IDENTITY"))
    with started(postgresql.url, settings) as sink:
        sink.put((records if settings else batch)(value | {"id": 777}))
    assert (postgresql.sql("SELECT id FROM t"), sink.counts["omitted_log_fields"]) == ([(stored,)], stored == 1)


def numbered_fields(count: int, first: int = 0) -> dict[str, bool]:
    return {f"u{number}": True for number in range(first, first + count)}


@pytest.mark.parametrize("settings", [CREATES, CREATES | {"auto.evolve": "true"}])
@pytest.mark.parametrize("at_first", [1590, 1700])
def test_log_records_keep_the_fields_beyond_the_column_limit(
    postgresql: Target, settings: dict[str, str], at_first: int, caplog: pytest.LogCaptureFixture
) -> None:
    with started(postgresql.url, settings) as sink:
        sink.put(records(numbered_fields(at_first) | LINE, LINE))
        sink.put(records(LINE | {"message": "b"} | numbered_fields(20, 5000)))
    assert postgresql.sql("SELECT message FROM t") == [("a",), ("a",), ("b",)]
    assert sink.counts["unfit_log_values"] == at_first + 20 + len(LINE) - 1599
    assert len(postgresql.sql("SELECT * FROM t")[0]) == 1600
    assert "in the column moldau_unfit" in caplog.text
    assert "add the column" not in caplog.text


def test_any_other_record_beyond_the_column_limit_is_rejected(postgresql: Target) -> None:
    with started(postgresql.url, CREATES) as sink, pytest.raises(BadRecords, match="no room for the column u1600"):
        sink.put(records(numbered_fields(1601)))


def as_left_by_0_3(target: Target, *stored: dict[str, Any]) -> None:
    with started(target.url) as sink:
        sink.put(records(*stored))
    target.sql("DELETE FROM moldau_connect_offsets WHERE topic <> 't'")


@on_servers
@pytest.mark.slow
@pytest.mark.parametrize(
    ("columns", "field", "batch"),
    prove_off_diagonal(
        [
            ("level varchar(9) DEFAULT 'info'", "level"),
            ("level varchar(9) CHECK (level IN ('gold', 'silver'))", "level"),
            ('"time" varchar(40), UNIQUE ("time")', "time"),
            ("\"time\" timestamp(6) DEFAULT '2000-01-01 00:00:00'", "time"),
        ],
        [records, rows],
    ),
)
def test_a_gained_field_stays_out_of_the_own_column_of_an_older_sink(
    target: Target, batch: Any, columns: str, field: str, caplog: pytest.LogCaptureFixture
) -> None:
    target.sql(with_columns(columns))
    as_left_by_0_3(target, LINE)
    for _ in range(2):  # also after a reset
        with started(target.url) as sink:
            sink.put(batch(LINE | {name: PRECISE[name] for name in ("timestamp", field)}))
            sink.change_offsets(None)
        assert sink.counts["omitted_log_fields"] == 1
    before, *after = target.sql(f'SELECT "{field}" FROM t')
    assert after == [before] * 2
    assert f"a default or a constraint on the column for the field '{field}'" in caplog.text


@on_servers
def test_an_older_sink_keeps_writing_what_it_has_written_to_a_column_with_a_default(target: Target) -> None:
    target.sql(
        with_columns(
            "level varchar(9) DEFAULT 'none', \"time\" timestamp(6) DEFAULT CURRENT_TIMESTAMP, t int DEFAULT 0"
        )
    )
    as_left_by_0_3(target, PRECISE)
    with started(target.url) as sink:
        sink.put(records(PRECISE | {"t": 25}))
    assert target.sql('SELECT count(DISTINCT level), count(DISTINCT "time"), max(t) FROM t') == [(1, 1, 25)]
    assert not sink.counts["omitted_log_fields"]


def test_an_older_sink_that_may_not_read_its_table_leaves_its_own_column_alone(postgresql: Target) -> None:
    postgresql.sql(with_columns("level text DEFAULT 'gold'"))
    as_left_by_0_3(postgresql, LINE)
    with started(postgresql.url) as sink:
        with sink._db.transaction():
            sink._db.execute("SET ROLE pg_write_all_data")
        postgresql.sql("GRANT SELECT ON moldau_connect_offsets TO pg_write_all_data")
        sink.put(records(PRECISE))
    assert postgresql.sql("SELECT level FROM t") == [("gold",)] * 2


@batches
def test_a_gained_field_does_not_stop_an_evolving_sink_that_cannot_alter_its_table(target: Target, batch: Any) -> None:
    target.sql(LOG_TABLE.replace(" t ", " base "))
    target.sql("CREATE VIEW t AS SELECT * FROM base")
    if target.sqlite:
        target.sql("CREATE TRIGGER i INSTEAD OF INSERT ON t BEGIN INSERT INTO base (file) VALUES (new.file); END")
    with started(target.url, {"auto.evolve": "true"}) as sink:
        sink.put(batch(PRECISE))
    assert (target.sql("SELECT file FROM base"), sink.counts["omitted_log_fields"]) == ([("f",)], 2)


@batches
def test_an_evolving_sink_gives_gained_and_other_fields_columns_of_their_types(target: Target, batch: Any) -> None:
    target.sql(LOG_TABLE)
    with started(target.url, {"auto.evolve": "true"}) as sink:
        sink.put(batch(LINE | {"priority": 7, "pid": 1}))
    assert target.sql("SELECT priority, pid FROM t") == [(7, 1)]


def test_a_new_sink_fills_a_column_with_a_default_also_after_a_restart(target: Target) -> None:
    target.sql(with_columns("level varchar(9) DEFAULT 'none'"))
    for value in (LINE, LINE | {"level": "INFO", "message": "b"}):
        with started(target.url) as sink:
            sink.put(records(value))
    assert target.sql("SELECT level FROM t ORDER BY message") == [("none",), ("INFO",)]


@pytest.mark.parametrize("settings", [{"moldau.log.columns.required": "true"}, {"fields.whitelist": "message,level"}])
def test_a_setting_lets_an_older_sink_fill_its_own_column(sqlite: Target, settings: dict[str, str]) -> None:
    sqlite.sql(with_columns("level text DEFAULT 'none'"))
    as_left_by_0_3(sqlite, LINE)
    with started(sqlite.url, settings) as sink:
        sink.put(records(LINE | {"level": "INFO"}))
    assert sqlite.sql("SELECT level FROM t") == [("none",), ("INFO",)]


@batches
def test_fields_of_a_log_record_that_differ_only_in_case_get_a_column_each(sqlite: Target, batch: Any) -> None:
    with started(sqlite.url, CREATES) as sink:
        for _ in range(2):  # with and without the table
            sink.put(batch({"Message": "m", **LINE, "level": "info", "Level": "x"}))
    assert sqlite.sql("SELECT message, message_, level, level_ FROM t") == [("a", "m", "x", "info")] * 2


def test_names_that_differ_only_in_case_keep_their_columns_in_any_order_and_alone(sqlite: Target) -> None:
    with started(sqlite.url, CREATES) as sink:
        sink.put(records(LINE | {"ID": 10}, LINE | {"ID": 20, "id": 2}, LINE | {"id": 3, "ID": 30}))
        sink.put(records(LINE | {"ID": 40}))
    assert sqlite.sql("SELECT id, ID_ FROM t") == [(None, 10), (2, 20), (3, 30), (None, 40)]


@pytest.mark.parametrize(("topics", "stored"), [(["api", "web"], ["api", "web"]), (["web"], ["t"])])
def test_routed_records_of_two_topics_do_not_replace_each_other(
    sqlite: Target, topics: list[str], stored: list[str]
) -> None:
    sink = SqlSink("c", {"connection.url": sqlite.url, "pk.mode": "kafka", "insert.mode": "upsert"} | CREATES)
    sink.reads_one_topic = len(topics) == 1
    try:
        sink.start()
        sink.open([TopicPartition(topic, 0) for topic in topics])
        sink.put([SinkRecord("t", 0, 0, None, LINE, original_topic=topic) for topic in topics])
    finally:
        sink.stop()
    assert sqlite.sql("SELECT __connect_topic FROM t ORDER BY 1") == [(topic,) for topic in stored]


def test_a_recreated_topic_does_not_replace_the_rows_with_its_offsets(target: Target) -> None:
    def write(topic_id: str) -> None:
        sink = SqlSink("c", {"connection.url": target.url, "pk.mode": "kafka", "insert.mode": "upsert"} | CREATES)
        sink.topic_ids = {"t": topic_id}
        try:
            sink.start()
            sink.open([PLACE])
            sink.put(records(LINE | {"message": topic_id}))
        finally:
            sink.stop()

    write("old")
    for _ in range(2):  # also after a restart
        with pytest.raises(UnusableTable, match="would replace the old rows of t"):
            write("new")
    target.sql("DELETE FROM t")
    write("new")
    assert target.sql("SELECT message FROM t") == [("new",)]


def test_records_with_a_name_in_different_cases_share_a_new_column(sqlite: Target) -> None:
    with started(sqlite.url, CREATES) as sink:
        sink.put(records({"Host": "a"}, {"host": "b"}))
    assert sqlite.sql("SELECT * FROM t") == [("a",), ("b",)]


@pytest.mark.parametrize(("kind", "name"), [("sqlite", ""), ("postgresql", "xmin"), ("postgresql", "n" * 64)])
def test_a_name_that_no_column_can_have_is_kept_for_a_log_record(
    request: pytest.FixtureRequest, kind: str, name: str
) -> None:
    target: Target = request.getfixturevalue(kind)
    with started(target.url, CREATES) as sink:
        with pytest.raises(BadRecords, match="name"):
            sink.put(records({"id": 1, name: 1}))
        sink.put(records(LINE | {name: 1}))
    assert target.sql("SELECT * FROM t") == [(*LINE.values(), f'{{"{name}":1}}')]
    assert (sink.counts["unfit_log_values"], sink.counts["omitted_log_fields"]) == (1, 0)


@pytest.mark.parametrize("value", [{"level": "info"}, LINE | {"pid": "none"}], ids=["of a row", "of another field"])
def test_any_other_value_that_does_not_fit_is_rejected(sqlite: Target, value: dict[str, Any]) -> None:
    sqlite.sql(LOG_TABLE.replace("file text", "file text, level bigint, pid bigint"))
    with started(sqlite.url) as sink, pytest.raises(BadRecords) as raised:
        sink.put(records(LINE | {"level": "info"}, value))
    assert list(raised.value.reasons) == [1]


def test_a_setting_requires_a_column_for_each_field_of_a_log_record(sqlite: Target) -> None:
    sqlite.sql(LOG_TABLE)
    with started(sqlite.url, {"moldau.log.columns.required": "true"}) as sink, pytest.raises(BadRecords, match="pid"):
        sink.put(records(LINE | {"pid": 1}))


def test_a_key_of_a_log_record_needs_its_column(sqlite: Target) -> None:
    sqlite.sql(LOG_TABLE)
    with started(sqlite.url, {"pk.mode": "kafka"}) as sink, pytest.raises(BadRecords, match="no column __connect"):
        sink.put(records(LINE))


def test_a_null_field_in_the_schema_of_a_log_record_needs_no_column(sqlite: Target) -> None:
    sqlite.sql(LOG_TABLE)
    with started(sqlite.url) as sink:
        sink.put(records(LINE | {"pid": None}, schema=Schema("struct", fields={"pid": Schema("int64", True)})))
    assert (sqlite.sql("SELECT count(*) FROM t"), sink.counts["omitted_log_fields"]) == ([(1,)], 0)


def test_a_column_that_the_database_denies_does_not_cost_the_others(postgresql: Target) -> None:
    postgresql.sql(LOG_TABLE)
    with started(postgresql.url, CREATES) as sink:
        sink.put(records(LINE | {"xmin": "a system column", "n" * 64: "too long", "logger": "x"}))
    assert postgresql.sql("SELECT * FROM t") == [
        (*LINE.values(), "x", f'{{"{"n" * 64}":"too long","xmin":"a system column"}}')
    ]
    assert sink.counts["unfit_log_values"] == 2


def test_log_records_reach_a_view_which_takes_no_columns(target: Target) -> None:
    target.sql(LOG_TABLE.replace(" t ", " base "))
    target.sql("CREATE VIEW t AS SELECT * FROM base")
    if target.sqlite:
        target.sql("CREATE TRIGGER i INSTEAD OF INSERT ON t BEGIN INSERT INTO base (file) VALUES (new.file); END")
    with started(target.url, CREATES) as sink:
        sink.put(records(LINE | {"logger": "x"}))
    assert (target.sql("SELECT file FROM base"), sink.counts["omitted_log_fields"]) == ([("f",)], 1)


@batches
def test_an_exhausted_sequence_rejects_no_record(postgresql: Target, batch: Any) -> None:
    postgresql.sql(with_columns("id smallserial") + "; SELECT setval('t_id_seq', 32766)")
    with started(postgresql.url) as sink, pytest.raises(UnusableTable, match=r"t_id_seq.*wider type"):
        sink.put(batch(LINE, LINE, LINE))


def test_it_warns_when_all_recent_records_were_rejected(sqlite: Target, caplog: pytest.LogCaptureFixture) -> None:
    sqlite.sql("CREATE TABLE t (n int CHECK (n > 0))")
    with started(sqlite.url) as sink:
        sink.skips_bad_records = True
        for numbers in ([0] * 9, [1], [0] * 9, [0]):
            assert "were all rejected" not in caplog.text
            with suppress(BadRecords):
                sink.put(records(*({"n": number} for number in numbers)))
    assert "the last 10 records were all rejected, so the cause may be in the table: CHECK" in caplog.text


def as_left_by_0_2(target: Target, *connectors: str) -> None:
    target.sql(WITHOUT_TOPIC_IDS)
    for connector in connectors:
        target.sql(f"INSERT INTO moldau_connect_offsets VALUES ('{connector}', 't', 0, 0)")


@pytest.mark.parametrize(
    ("kind", "column", "value", "stored"),
    [
        ("postgresql", "numeric(10,2)", 0.1 + 0.2, Decimal("0.30")),
        ("postgresql", "numeric(10,2)[]", [1.234], [Decimal("1.23")]),
        ("postgresql", "real", 0.123456789, 0.12345679),
        ("postgresql", "double precision", 2**53 + 1, 2.0**53),
        ("postgresql", "timestamptz(0)", 1250, datetime(1970, 1, 1, 0, 0, 1, 0, UTC)),
        ("postgresql", "timestamptz", "2026-03-01T00:00:00.123456789Z", datetime(2026, 3, 1, 0, 0, 0, 123456, UTC)),
        ("postgresql", "date", datetime(2026, 3, 1, 12, tzinfo=UTC), date(2026, 3, 1)),
        ("sqlite", "numeric", Decimal(1) / 3, 0.333333333333333),
    ],
)
def test_only_a_sink_that_has_always_rounded_keeps_rounding(
    request: pytest.FixtureRequest, caplog: pytest.LogCaptureFixture, kind: str, column: str, value: Any, stored: Any
) -> None:
    target: Target = request.getfixturevalue(kind)
    target.sql(f"CREATE TABLE t (v {column})")
    as_left_by_0_2(target, "c")
    with started(target.url, name="new") as sink, pytest.raises(BadRecords):
        sink.put(records({"v": value}))
    with started(target.url) as sink:  # the other sink has already added the column of topic ids
        sink.put(records({"v": value}, {"v": None}))
    assert target.sql("SELECT v FROM t") == [(stored,), (None,)]
    assert sink.counts["rounded_values"] == 1
    assert "the column v of t rounds values" in caplog.text


def test_the_setting_overrides_the_history_of_a_sink_and_a_reset_does_not(sqlite: Target) -> None:
    sqlite.sql("CREATE TABLE t (v double)")
    as_left_by_0_2(sqlite, "c")
    inexact = records({"v": 2**53 + 1})
    with started(sqlite.url, {"moldau.rounding": "reject"}) as sink:
        with pytest.raises(BadRecords, match="would round"):
            sink.put(inexact)
        sink.change_offsets(None)
    for name, settings in (("c", {}), ("new", {"moldau.rounding": "allow"})):
        with started(sqlite.url, settings, name) as sink:
            sink.put(inexact)
            with pytest.raises(BadRecords, match="is not a number"):
                sink.put(records({"v": "many"}))
    assert sqlite.sql("SELECT count(*) FROM t") == [(2,)]

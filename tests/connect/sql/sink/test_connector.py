"""The SQL sink: what every sink does, and records as people have them."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from datetime import UTC, date, datetime, time
from decimal import Decimal
from typing import Any

import msgspec
import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from moldau.connect import BadRecords, BadSettings, Schema, SinkRecord, TopicPartition
from moldau.connect.converters.json_converter import JsonConverter
from moldau.connect.records import RowRecords, Rows
from moldau.connect.runtime.plugins import find
from moldau.connect.sql.database import TableChanged
from moldau.connect.sql.sink.connector import SqlSink, UnusableTable
from moldau.connect.testing import MemoryGroup, SinkContract
from tests.connect.sql.conftest import Target, on_servers
from tests.support.scale import amount

UPSERT = {"insert.mode": "upsert", "pk.mode": "record_key", "pk.fields": "id", "delete.enabled": "true"}
MAKE = {"auto.create": "true", "auto.evolve": "true"}
ODD = 'it\'s "a" %s ? :name; ß'


class TestSqlSink(SinkContract):
    connector = SqlSink
    exactly_once = True

    @pytest.fixture(autouse=True)
    def _target(self, target: Target) -> None:
        self.target = target

    def settings(self) -> dict[str, str]:
        return {"connection.url": self.target.url, "auto.create": "true"}

    def stored(self) -> Collection[int]:
        sink = self._make()
        sink.start()  # the table may not be there yet
        sink.stop()
        tables = (
            "SELECT name FROM sqlite_master"
            if self.target.sqlite
            else "SELECT table_name FROM information_schema.tables"
        )
        if ("contract",) not in self.target.sql(tables):
            return []
        return [row[0] for row in self.target.sql("SELECT id FROM contract")]


class TestGenericSqlSink(TestSqlSink):
    @pytest.fixture(autouse=True)
    def _target(self, generic: Target) -> None:
        self.target = generic


def records(*pairs: tuple[Any, Any], topic: str = "t", **more: Any) -> list[SinkRecord]:
    return [SinkRecord(topic, 0, offset, key, value, **more) for offset, (key, value) in enumerate(pairs)]


def run(target: Target, settings: Mapping[str, str], given: list[SinkRecord], *, batch: int = 100) -> MemoryGroup:
    group = MemoryGroup(given)
    group.run(SqlSink("c", {"connection.url": target.url, **settings}), batch=batch)
    return group


def test_configurations_of_kafka_connect_find_it() -> None:
    assert find("io.confluent.connect.jdbc.JdbcSinkConnector") is SqlSink


@pytest.mark.parametrize("batch", [1, 3, 100])
def test_the_last_state_of_each_key_is_there(target: Target, batch: int) -> None:
    given = records(
        ("a", {"n": 1, "note": "first"}),
        ("b", {"n": 1, "note": "first"}),
        ("a", {"n": 2}),
        ("b", None),
        ("c", {"n": 3, "note": None}),
        ("b", {"n": 4}),
        ("c", None),
        ("never there", None),
        ("d", {"note": ODD}),
    )
    run(target, UPSERT | MAKE, given, batch=batch)
    assert target.sql("SELECT id, n, note FROM t ORDER BY id") == [("a", 2, "first"), ("b", 4, None), ("d", None, ODD)]


def test_composite_keys_upsert_and_delete_rows(target: Target) -> None:
    key = {"shop": "x", "no": 1}
    given = records((key, {"n": 1}), ({**key, "no": 2}, {"n": 2}), (key, {"n": 3}), ({**key, "no": 2}, None))
    run(target, {**UPSERT, **MAKE, "pk.fields": ""}, given, batch=2)
    assert target.sql("SELECT shop, no, n FROM t") == [("x", 1, 3)]


def test_keys_of_different_fields_need_a_choice(target: Target) -> None:
    settings = {**UPSERT, **MAKE, "pk.fields": ""}
    with pytest.raises(BadSettings, match=r"pk\.fields: .* have different fields"):
        run(target, settings, records(({"a": 1}, {"n": 1}), ({"a": 1, "b": 2}, {"n": 2})))


def test_pk_mode_kafka_keys_rows_by_topic_partition_and_offset(target: Target) -> None:
    settings = MAKE | {"insert.mode": "upsert", "pk.mode": "kafka"}
    run(target, settings, records((None, {"n": 1}), (None, {"n": 2})))
    found = target.sql("SELECT __connect_topic, __connect_partition, __connect_offset, n FROM t ORDER BY n")
    assert found == [("t", 0, 0, 1), ("t", 0, 1, 2)]


def test_inserts_and_deletes_stay_in_their_order(target: Target) -> None:
    settings = UPSERT | MAKE | {"insert.mode": "insert"}
    run(target, settings, records(("a", {"n": 1}), ("a", None), ("a", {"n": 2}), ("b", {"n": 3}), ("b", None)))
    assert target.sql("SELECT id, n FROM t") == [("a", 2)]


def test_unusual_names_and_long_texts_are_written_unchanged(target: Target) -> None:
    long = "ü\n\t\\N" * 300_000
    run(target, MAKE, records((None, {ODD: ODD, "select": long}), topic="shop.orders-é"))
    quoted = ODD.replace('"', '""')
    assert target.sql(f'SELECT "{quoted}", "select" FROM "shop.orders-é"') == [(ODD, long)]


def test_fields_that_come_later_widen_the_table(target: Target) -> None:
    given = records(
        (None, {"a": 1, "b": None}), (None, {"a": 2, "b": "text", "c": 1.5}), (None, {"c": 2, "d": True}), (None, {})
    )
    run(target, MAKE, given, batch=1)
    found = [tuple(row) for row in target.sql("SELECT a, b, c, d FROM t ORDER BY a")]
    assert sorted(found, key=str) == sorted(
        [(1, None, None, None), (2, "text", 1.5, None), (None, None, 2.0, True), (None,) * 4], key=str
    )


def test_created_postgresql_columns_keep_each_type_of_value(postgresql: Target) -> None:
    at = datetime(2026, 3, 1, 12, 0, 0, 1000, tzinfo=UTC)
    value = {
        "small": 1,
        "decimal": Decimal("12345678901234567890.1234567890"),
        "date": date(2026, 3, 1),
        "time": time(12, 30),
        "at": at,
        "bytes": b"\x00\xff",
        "json": {"a": [1, None, "x"]},
        "flag": False,
        "double": 0.1,
    }
    schema = Schema("struct", fields={"small": Schema("int16"), "unknown": Schema("string")})
    run(postgresql, MAKE, records((None, value), (None, dict.fromkeys(value)), value_schema=schema))
    assert postgresql.sql(f"SELECT {', '.join(value)} FROM t ORDER BY small") == [
        tuple(value.values()),
        (None,) * len(value),
    ]
    kinds = postgresql.sql("SELECT data_type FROM information_schema.columns WHERE column_name = 'small'")
    assert kinds == [("smallint",)]


def test_values_are_converted_to_the_columns_of_an_existing_table(postgresql: Target) -> None:
    postgresql.sql(
        """CREATE TYPE mood AS ENUM ('sad', 'glad');
        CREATE SCHEMA "My Shop";
        CREATE TABLE "My Shop".orders (
            id uuid PRIMARY KEY, userid int4, mood mood, tags text[], doc jsonb, raw json, ip inet,
            price numeric(10, 2), at timestamp, code char(3), label varchar(5),
            lasts interval, made timestamptz DEFAULT now()
        )"""
    )
    key = "6f2c1f6e-8a3b-4c57-9a58-0d7d5d6f3a11"
    value = {"userId": 7, "mood": "glad", "tags": ["a b", 'c"'], "doc": '{"a": 1}', "raw": [1], "ip": "10.0.0.1"}
    value |= {"price": "12.50", "at": "2026-03-01T12:00:00+02:00", "code": "abc", "label": "x", "lasts": "1 day"}
    settings = UPSERT | {"table.name.format": "My Shop.${topic}"}
    run(postgresql, settings, records((key, value), (key, {"mood": "sad"}), topic="orders"))
    found = postgresql.sql(
        """SELECT id::text, userid, mood::text, tags, doc, raw, ip::text, price, at::text, code, label, lasts::text,
        made IS NOT NULL FROM "My Shop".orders"""
    )
    assert found == [
        (
            key,
            7,
            "sad",
            ["a b", 'c"'],
            {"a": 1},
            [1],
            "10.0.0.1/32",
            Decimal("12.50"),
            "2026-03-01 10:00:00",
            "abc",
            "x",
            "1 day",
            True,
        )
    ]


def test_records_that_never_fit_are_named_and_the_others_written(target: Target) -> None:
    target.sql("CREATE TABLE t (id bigint PRIMARY KEY, name text NOT NULL)")
    given = records(
        (None, {"id": 1, "name": "a"}),
        (None, {"id": "one", "name": "b"}),
        (None, {"id": 2, "name": None}),
        (None, {"id": 1, "name": "again"}),
        (None, {"id": 2**70, "name": "c"}),
        (None, "no fields"),
        (None, None),
        (None, {"id": 3, "name": "d", "more": 1}),
        (None, {"id": 4, "name": "e"}),
    )
    group = run(target, {}, given)
    assert [each.offset for each in group.refused] == [1, 2, 3, 4, 5, 6, 7]
    assert target.sql("SELECT * FROM t ORDER BY id") == [(1, "a"), (4, "e")]


def test_text_that_postgresql_cannot_have_is_refused(postgresql: Target) -> None:
    group = run(postgresql, MAKE, records((None, {"a": "x\0y"}), (None, {"a": "\ud800"}), (None, {"a": "ok"})))
    assert [each.offset for each in group.refused] == [0, 1]
    assert postgresql.sql("SELECT a FROM t") == [("ok",)]


def test_names_that_postgresql_would_cut_are_refused(postgresql: Target) -> None:
    group = run(postgresql, MAKE, records((None, {"a" * 64: 1}), (None, {"a" * 63: 2}), (None, {"": 3})))
    assert [each.offset for each in group.refused] == [0, 2]
    with pytest.raises(UnusableTable, match=r"set table\.name\.format"):
        run(postgresql, MAKE, records((None, {"a": 1}), topic="t" * 64))


def test_a_record_of_only_nulls_is_rejected_until_the_table_exists(target: Target) -> None:
    group = run(target, MAKE, records((None, {"a": None}), (None, {"a": 1}), (None, {"b": None})), batch=1)
    assert [each.offset for each in group.refused] == [0]
    assert sorted(target.sql("SELECT a FROM t"), key=str) == [(1,), (None,)]


NUMBERS = st.integers(-(2**63), 2**63 - 1)
COLUMNS = (
    st.none() | NUMBERS,
    st.none() | st.booleans(),
    st.none() | st.floats(allow_nan=False, allow_infinity=False),
    st.none() | st.text(st.characters(exclude_characters="\0", exclude_categories=["Cs"])),
    st.none() | st.lists(NUMBERS, max_size=3),
    st.none() | NUMBERS | st.text("ab\t\n\r\\N.", max_size=5),
)


@on_servers
@pytest.mark.slow
@settings(
    max_examples=amount("sql_row_examples", test=12, prove=200),
    deadline=None,
    suppress_health_check=[HealthCheck.function_scoped_fixture],
)
@given(st.lists(st.tuples(*COLUMNS), min_size=1, max_size=6), st.integers(1, 6))
@example([(*[None] * 5, value) for value in ("NaN", None, 0)], 3)
def test_rows_and_records_write_the_same(target: Target, rows: list[tuple[Any, ...]], batch: int) -> None:
    for table in ("as_rows", "as_records"):
        target.sql(f"DROP TABLE IF EXISTS {table}")
    target.sql("DROP TABLE IF EXISTS moldau_connect_offsets")
    converter = JsonConverter({"schemas.enable": "false"})
    contents = [msgspec.json.encode(dict(zip("abcdef", row, strict=True))) for row in rows]
    sink = SqlSink("c", {"connection.url": target.url, **MAKE})
    sink.start()
    try:
        assert sink.takes_rows
        for start in range(0, len(rows), batch):
            given_now = [
                SinkRecord("as_records", 0, offset, None, converter.decode(content).value)
                for offset, content in enumerate(contents[start : start + batch], start)
            ]
            found = converter.decode_rows(contents[start : start + batch])
            assert found is not None
            after = {TopicPartition("as_rows", 0): start + len(given_now)}
            as_rows = RowRecords("as_rows", found, after, given_now.__getitem__)
            reasons = []
            for records in (given_now, as_rows):
                try:
                    sink.put(records)
                    reasons.append({})
                except BadRecords as bad:
                    reasons.append(bad.reasons)
            assert reasons[0].keys() == reasons[1].keys()
            if reasons[0]:
                return  # their table may differ from here on: records that are refused come again without the bad ones
    finally:
        sink.stop()
    assert repr(target.sql("SELECT * FROM as_rows")) == repr(target.sql("SELECT * FROM as_records"))  # NaN != NaN


@pytest.mark.parametrize("bad", [{}, {1200: ("x", 0)}, {3: (2, 0), 700: ("x", 0)}, {1502: (0, 0)}])
def test_a_batch_of_several_chunks_is_written_whole_or_not_at_all(postgresql: Target, bad: dict[int, Any]) -> None:
    postgresql.sql("CREATE TABLE t (id bigint PRIMARY KEY, day date, position serial)")
    # Infinity needs a COPY of text between the binary ones, and the last rows are too few for any.
    rows = [bad.get(number, (number, "infinity" if number == 1100 else "2026-01-01")) for number in range(1503)]
    given = records(*((None, {"id": number, "day": day}) for number, day in rows))
    batch = RowRecords("t", Rows(("id", "day"), rows), {TopicPartition("t", 0): len(rows)}, given.__getitem__)
    sink = SqlSink("c", {"connection.url": postgresql.url})
    sink.skips_bad_records = True
    sink.start()
    try:
        if bad:
            with pytest.raises(BadRecords) as caught:
                sink.put(batch)
            assert caught.value.reasons.keys() == bad.keys()
        else:
            sink.put(batch)
    finally:
        sink.stop()
    assert postgresql.sql("SELECT id, day::text FROM t ORDER BY position") == ([] if bad else rows)


def test_the_server_takes_rows_in_while_others_are_read(postgresql: Target) -> None:
    postgresql.sql("CREATE TABLE t (id bigint PRIMARY KEY)")
    place = TopicPartition("t", 0)
    given = records(*((None, {"id": number}) for number in (1, 2, 2, 3)))
    sink = SqlSink("c", {"connection.url": postgresql.url})
    sink.start()
    try:
        sink.open([place])
        finish = sink.begin_put(given[:2])
        assert postgresql.sql("SELECT id FROM t") == []
        finish()
        assert postgresql.sql("SELECT id FROM t") == [(1,), (2,)]
        finish = sink.begin_put(given[2:])
        with pytest.raises(BadRecords, match="record 0: duplicate key") as caught:
            finish()
        assert list(caught.value.reasons) == [0]
        sink.begin_put(given[3:])
    finally:
        sink.stop()  # without the answer, nothing of it stays
    assert postgresql.sql("SELECT id FROM t") == [(1,), (2,)]
    assert postgresql.sql("SELECT next_offset FROM moldau_connect_offsets") == [(2,)]


def test_a_worker_that_lost_its_partition_writes_nothing(target: Target) -> None:
    place = TopicPartition("t", 0)
    first, second = (SqlSink("c", {"connection.url": target.url, **MAKE}) for _ in range(2))
    given = records(*((None, {"n": number}) for number in range(6)))
    try:
        for sink in (first, second):
            sink.start()
            sink.open([place])
        first.put(given[:2])
        with pytest.raises(Exception, match="offsets"):
            second.put(given[:3])
        assert second.open([place]) == {place: 2}
        second.put(given[2:4])
        with pytest.raises(RuntimeError, match="another worker writes t-0"):
            first.put(given[2:5])
    finally:
        first.stop()
        second.stop()
    assert target.sql("SELECT n FROM t ORDER BY n") == [(0,), (1,), (2,), (3,)]


@pytest.mark.parametrize(
    ("settings", "named"),
    [
        ({"connection.url": "jdbc:oracle:thin:@db"}, "connection.url"),
        ({"insert.mode": "upsert"}, "pk.mode"),
        ({"delete.enabled": "true"}, "delete.enabled"),
        ({"pk.mode": "kafka", "pk.fields": "a,b"}, "pk.fields"),
        ({"table.name.format": "${tpoic}"}, "table.name.format"),
        ({"connection.user": "ann"}, "connection.url"),
    ],
)
def test_conflicting_settings_are_rejected_by_name(settings: dict[str, str], named: str) -> None:
    with pytest.raises(BadSettings) as caught:
        SqlSink("c", {"connection.url": "jdbc:sqlite:/a.db", **settings})
    assert list(caught.value.problems) == [named]


def test_stored_offsets_can_be_altered_and_reset_per_connector(target: Target) -> None:
    target.sql("DROP TABLE IF EXISTS moldau_connect_offsets")
    sink = SqlSink("c", {"connection.url": target.url, **MAKE})
    other = SqlSink("other", {"connection.url": target.url, **MAKE})
    places = [TopicPartition("t", 0), TopicPartition("t", 1)]
    for each in (sink, other):
        each.start()
        each.change_offsets({places[0]: 5, places[1]: 7})
    sink.change_offsets({places[0]: 3, places[1]: None})
    assert sink.open(places) == {places[0]: 3}
    sink.change_offsets(None)
    assert sink.open(places) == {}
    assert other.open(places) == {places[0]: 5, places[1]: 7}
    sink.stop()
    other.stop()


class Counted(dict[str, Any]):
    """Fields that count how often somebody goes through them."""

    times = 0

    def __iter__(self) -> Iterator[str]:
        Counted.times += 1
        return super().__iter__()


def test_records_with_fields_of_their_own_are_not_compared_with_each_other(sqlite: Target) -> None:
    names = [f"f{number}" for number in range(10)]
    sqlite.sql(f"CREATE TABLE t ({', '.join(names)})")
    sink = SqlSink("c", {"connection.url": sqlite.url})
    sink.start()
    sink.open([TopicPartition("t", 0)])
    some = [[name for place, name in enumerate(names) if number >> place & 1] for number in range(1, 1001)]
    sink.put([SinkRecord("t", 0, offset, None, Counted.fromkeys(each, 1)) for offset, each in enumerate(some)])
    sink.stop()
    assert sqlite.sql("SELECT count(*) FROM t") == [(1000,)]
    assert Counted.times < 10 * 1000


def test_few_records_that_are_refused_are_found_without_trying_each(
    target: Target, monkeypatch: pytest.MonkeyPatch
) -> None:
    target.sql("CREATE TABLE t (id bigint PRIMARY KEY, size bigint)")
    sink = SqlSink("c", {"connection.url": target.url})
    sink.start()
    sink.open([TopicPartition("t", 0)])
    values = [{"id": number, "size": 7} for number in range(1000)]
    values[17]["id"] = 16
    values[600]["id"] = 5
    written = []
    write = SqlSink._write
    monkeypatch.setattr(SqlSink, "_write", lambda self, records: written.append(len(records)) or write(self, records))
    with pytest.raises(BadRecords) as refused:
        sink.put([SinkRecord("t", 0, offset, None, value) for offset, value in enumerate(values)])
    sink.stop()
    assert set(refused.value.reasons) == {17, 600}
    assert len(written) < 50


@pytest.mark.parametrize("more", [{}, UPSERT], ids=["insert", "upsert"])
def test_numbers_stay_what_they_are_when_their_column_changes(postgresql: Target, more: dict[str, str]) -> None:
    """The binary form of a whole number is that of another float."""
    postgresql.sql("CREATE TABLE t (id int PRIMARY KEY, price bigint, count int)")
    given = records(*(({"id": number}, {"id": number, "price": 5, "count": 7}) for number in range(4)))

    def started() -> SqlSink:
        sink = SqlSink("c", {"connection.url": postgresql.url, **more})
        sink.start()
        sink.open([TopicPartition("t", 0)])
        return sink

    sink = started()
    sink.put(given[:1])
    postgresql.sql("ALTER TABLE t ALTER price TYPE double precision, ALTER count TYPE real")
    try:
        sink.put(given[1:2])
    except TableChanged:  # the task begins anew
        sink.stop()
        sink = started()
        sink.put(given[1:2])
    sink.put(given[2:])
    sink.stop()
    assert postgresql.sql("SELECT * FROM t ORDER BY id") == [(number, 5.0, 7.0) for number in range(4)]


def test_rows_whose_key_the_database_makes_are_changed(postgresql: Target) -> None:
    postgresql.sql("CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, name text)")
    run(postgresql, UPSERT, records(({"id": 5}, {"name": "a"}), ({"id": 5}, {"name": "b"}), ({"id": 6}, {"name": "c"})))
    assert postgresql.sql("SELECT * FROM t ORDER BY id") == [(5, "b"), (6, "c")]


def test_json_arrays_of_mixed_items_are_written(target: Target) -> None:
    """Also those whose items are of several types, and objects."""
    if target.kind == "postgresql":
        floats = "float8[]"
        objects = "jsonb[]"
    else:
        floats = objects = "" if target.sqlite else "text"
    target.sql(f"CREATE TABLE t (numbers {floats}, objects {objects})")
    run(target, {}, records((None, {"numbers": [1, 2.5, None], "objects": [{"a": 1}, None]})))
    if target.kind != "postgresql":
        assert target.sql("SELECT * FROM t") == [("[1,2.5,null]", '[{"a":1},null]')]
    else:
        assert target.sql("SELECT * FROM t") == [([1.0, 2.5, None], [{"a": 1}, None])]


def test_an_array_that_does_not_fit_is_one_refused_record(postgresql: Target) -> None:
    postgresql.sql("CREATE TABLE t (numbers int[])")
    sink = SqlSink("c", {"connection.url": postgresql.url})
    sink.start()
    sink.open([TopicPartition("t", 0)])
    with pytest.raises(BadRecords) as refused:
        sink.put(records((None, {"numbers": [1]}), (None, {"numbers": [{"a": 1}]})))
    sink.stop()
    assert list(refused.value.reasons) == [1]


@pytest.mark.parametrize(("table", "more"), [("checked", {}), ("seen", UPSERT)], ids=["trigger", "view"])
def test_only_the_row_that_a_trigger_or_view_rejects_is_a_bad_record(
    postgresql: Target, table: str, more: dict[str, str]
) -> None:
    postgresql.sql(
        """
        CREATE TABLE checked (id int, amount int);
        CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN IF NEW.amount < 0 THEN RAISE EXCEPTION 'too little'; END IF; RETURN NEW; END $$;
        CREATE TRIGGER refuse BEFORE INSERT ON checked FOR EACH ROW EXECUTE FUNCTION refuse();
        CREATE TABLE behind (id int PRIMARY KEY, amount int);
        CREATE VIEW seen AS SELECT * FROM behind WHERE amount >= 0 WITH CHECK OPTION
        """
    )
    sink = SqlSink("c", {"connection.url": postgresql.url, "table.name.format": table, **more})
    sink.start()
    sink.open([TopicPartition("t", 0)])
    with pytest.raises(BadRecords) as refused:
        sink.put(records(*(({"id": amount}, {"id": amount, "amount": amount}) for amount in (1, -1, 2))))
    sink.stop()
    assert list(refused.value.reasons) == [1]


@pytest.mark.parametrize(
    ("column", "one", "same"),
    [
        ("int", 7, "7"),
        ("uuid", "0000000A-0000-0000-0000-000000000001", "0000000a-0000-0000-0000-000000000001"),
        ("timestamptz", "2026-03-29T01:00:00Z", "2026-03-29T03:00:00+02:00"),
    ],
    ids=["int", "uuid", "time"],
)
def test_the_last_row_counts_also_if_its_key_was_written_in_another_way(
    postgresql: Target, column: str, one: object, same: object
) -> None:
    postgresql.sql(f"CREATE TABLE t (id {column} PRIMARY KEY, name text)")
    run(postgresql, UPSERT, records(({"id": one}, {"name": "a"}), ({"id": same}, {"name": "b"})))
    assert postgresql.sql("SELECT name FROM t") == [("b",)]


@pytest.mark.parametrize("batch", [1, 100])
@pytest.mark.parametrize(
    ("column", "one", "same"),
    [
        ("int", 7, "7"),
        ("numeric", 7, "7.0"),
        ("text", 7, "7"),
        ("uuid", "0000000A-0000-0000-0000-000000000001", "0000000a-0000-0000-0000-000000000001"),
        ("int[]", [1, 2], [1, 2]),
    ],
    ids=["int", "numeric", "text", "uuid", "array"],
)
def test_a_tombstone_deletes_also_a_key_that_was_written_in_another_way(
    postgresql: Target, column: str, one: object, same: object, batch: int
) -> None:
    postgresql.sql(f"CREATE TABLE t (id {column} PRIMARY KEY, name text)")
    run(postgresql, UPSERT, records(({"id": one}, {"name": "a"}), ({"id": same}, None)), batch=batch)
    assert postgresql.sql("SELECT name FROM t") == []


@pytest.mark.parametrize("batch", [1, 3, 100])
def test_deferred_constraints_are_checked_after_each_record(postgresql: Target, batch: int) -> None:
    postgresql.sql(
        """CREATE TABLE t (id int PRIMARY KEY, above int REFERENCES t DEFERRABLE INITIALLY DEFERRED,
        place int, UNIQUE (place) DEFERRABLE INITIALLY DEFERRED)"""
    )
    rows = [(1, 2, 1), (2, None, 2), (3, 9, 3), (4, 1, 4), (5, None, 4), (6, 7, 6), (7, 8, 7), (8, None, 8)]
    given = records(*((None, dict(zip(("id", "above", "place"), row, strict=True))) for row in rows))
    assert [each.offset for each in run(postgresql, {}, given, batch=batch).refused] == [0, 2, 3, 5, 6]
    assert postgresql.sql("SELECT id FROM t ORDER BY id") == [(2,), (5,), (8,)]


def test_a_trigger_may_satisfy_a_deferred_constraint(postgresql: Target) -> None:
    postgresql.sql(
        """CREATE TABLE parent (id int PRIMARY KEY);
        CREATE TABLE t (id int REFERENCES parent DEFERRABLE INITIALLY DEFERRED);
        CREATE FUNCTION add_parent() RETURNS trigger LANGUAGE plpgsql AS
            $$ BEGIN INSERT INTO parent VALUES (NEW.id); RETURN NEW; END $$;
        CREATE TRIGGER later AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION add_parent()"""
    )
    run(postgresql, {}, records((None, {"id": 1}), (None, {"id": 2})))
    assert postgresql.sql("SELECT id FROM t ORDER BY id") == [(1,), (2,)]


def test_a_column_that_another_task_added_is_not_added_again(target: Target) -> None:
    target.sql("CREATE TABLE t (id int)")
    sink = SqlSink("c", {"connection.url": target.url, "auto.evolve": "true"})
    sink.start()
    try:
        first, second = records((None, {"id": 1}), (None, {"id": 2, "added": 3}))
        sink.open([TopicPartition(first.topic, first.partition)])
        sink.put([first])
        target.sql("ALTER TABLE t ADD added int")
        sink.put([second])
    finally:
        sink.stop()
    assert target.sql("SELECT * FROM t ORDER BY id") == [(1, None), (2, 3)]

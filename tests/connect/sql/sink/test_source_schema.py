"""Captured changes reach a target that has the source's schema: its types, constraints and generated columns."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from decimal import Decimal
from typing import Any

import pytest

from moldau.connect import Schema, SinkRecord
from moldau.connect.sql.sink.explanations import TableFailed
from tests.connect.sql.conftest import Target
from tests.connect.sql.sink.migrating import FIXED, Copy, change, flattened

NEW_KEY = [("__debezium.newkey", b'{"id":2}')]
_MICROS = Schema("int64", True, "io.debezium.time.MicroTimestamp")
_DECIMAL = Schema("decimal", True, scale=4, parameters={"connect.decimal.precision": "12"})
_AT = datetime(1970, 1, 2, 0, 0, 0, 5)
# The old type, the new schema, a value, and what the column has then.
WIDENED: dict[str, tuple[str, Schema, Any, Any]] = {
    "big": ("int", Schema("int64", True), 2**40, 2**40),
    "longer": ("varchar(3) DEFAULT 'a,b'", Schema("string", True), "x" * 900, "x" * 900),
    "digits": ("numeric(4,2)", _DECIMAL, Decimal("12345.5000"), Decimal("12345.5")),
    "scale": ("numeric(4,2)", _DECIMAL, Decimal("1.0625"), Decimal("1.0625")),
    "fraction": ("int", _DECIMAL, Decimal("1.5000"), Decimal("1.5")),
    "word": ("int", Schema("string", True), "007", "007"),
    "exact": ("float4", Schema("double", True), 0.123456789012, 0.123456789012),
    "since": ("date", _MICROS, 86_400_000_005, _AT),
    "finer": ("timestamp(0) NULL", _MICROS, 86_400_000_005, _AT),
    "absent": ("int NOT NULL DEFAULT 1", Schema("int32", True), None, None),
}


@pytest.fixture(params=["postgresql", "mariadb"])
def server(request: pytest.FixtureRequest) -> Target:
    target: Target = request.getfixturevalue(request.param)
    return target


@pytest.fixture
def plain_user(postgresql: Target) -> Iterator[dict[str, str]]:
    """The settings of a user who may write and create tables, but owns none of the test's."""
    postgresql.sql("CREATE USER plain; GRANT ALL ON SCHEMA public TO plain")
    postgresql.sql("ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO plain")
    address = postgresql.url.rpartition("@")[2]
    yield {"connection.url": f"jdbc:postgresql://plain@{address}"}
    postgresql.sql("DROP OWNED BY plain CASCADE; DROP USER plain")


def test_columns_are_widened_for_the_values_of_their_source(target: Target) -> None:
    target.sql(f"CREATE TABLE t (id int PRIMARY KEY, {', '.join(f'{n} {c[0]}' for n, c in WIDENED.items())})")
    target.sql("CREATE INDEX by_big ON t (big)")
    target.sql("INSERT INTO t (id, big, word) VALUES (1, 5, 6)")
    row, types = ({name: case[part] for name, case in WIDENED.items()} for part in (2, 1))
    copy = Copy(target)
    copy.put(change({"id": 2, **row}, types=types))
    expected = [str(case[3]) if target.sqlite and case[3] is _AT else case[3] for case in WIDENED.values()]
    assert list(copy.rows()[1][1:]) == expected
    assert copy.rows("id, big, word, longer")[0] == (1, 5, "6", "a,b")
    target.sql("INSERT INTO t (id) VALUES (3)")
    assert copy.rows("id, longer, absent")[2] == (3, "a,b", 1)
    target.sql("DROP INDEX by_big" + " ON t" * (target.kind == "mariadb"))


def test_a_table_is_widened_in_the_batch_that_creates_it(target: Target) -> None:
    copy = Copy(target)
    copy.put(change({"id": 1}), change({"id": "a"}), change({"id": "A"}))
    assert sorted(copy.rows()) == [("1",), ("A",), ("a",)]


def test_a_narrow_column_stays_while_its_values_fit(postgresql: Target) -> None:
    postgresql.sql("CREATE TABLE t (id smallint PRIMARY KEY, v varchar(3))")
    copy = Copy(postgresql)
    copy.put(change({"id": 1, "v": "abc"}))
    assert copy.rows("pg_typeof(id)::text, pg_typeof(v)::text") == [("smallint", "character varying")]


@pytest.mark.parametrize("row", [{"v": "abc", "w": 1}, {"v": None, "w": 1}, {"v": 1}], ids=["type", "null", "dropped"])
def test_without_the_right_to_evolve_the_message_has_the_statement(target: Target, row: dict[str, Any]) -> None:
    target.sql("CREATE TABLE t (id int PRIMARY KEY, v int NOT NULL, w int NOT NULL)")
    copy = Copy(target, FIXED)
    record = change({"id": 1, **row})
    message = copy.stop_message(record)
    assert "table t" in message
    copy.obey(message)
    copy.put(record)
    assert copy.rows() == [(1, row["v"], row.get("w"))]


def test_other_records_widen_nothing(sqlite: Target) -> None:
    sqlite.sql("CREATE TABLE t (id int PRIMARY KEY, v int)")
    record = SinkRecord(
        "t", 0, 0, {"id": 1}, {"v": "abc"}, value_schema=Schema("struct", fields={"v": Schema("string")})
    )
    assert Copy(sqlite).stop_message(record) == "v: 'abc' is not a whole number (table t)"


def test_sqlite_keeps_the_rest_of_a_rebuilt_table(sqlite: Target) -> None:
    sqlite.sql(
        'CREATE TABLE t (id int, -- the key, (\n"a b" int CONSTRAINT set_ NOT NULL CHECK ("a b" <> \'(,\'), '
        "c real DEFAULT -1.5e-3, d AS (id + 1), CONSTRAINT own PRIMARY KEY (id)) WITHOUT ROWID"
    )
    sqlite.sql("CREATE VIEW v AS SELECT id, c, d FROM t")
    sqlite.sql("CREATE TABLE log (id int)")
    sqlite.sql("CREATE TRIGGER logs AFTER INSERT ON t BEGIN\nINSERT INTO log VALUES (new.id); END")
    copy = Copy(sqlite)
    copy.put(change({"id": 1, "a b": 1}))
    copy.put(change({"id": 2, "a b": None}))
    assert copy.rows(table="v") == [(1, -0.0015, 2), (2, -0.0015, 3)]
    assert copy.rows(table="log") == [(1,), (2,)]
    assert "CHECK" in copy.stop_message(change({"id": 3, "a b": "(,"}))


def _create_shops(target: Target, action: str = "") -> None:
    target.sql("CREATE TABLE shops (id int PRIMARY KEY)")
    target.sql(f"CREATE TABLE t (id int PRIMARY KEY, shop int, FOREIGN KEY (shop) REFERENCES shops (id) {action})")


@pytest.mark.parametrize("form", [lambda record: record, flattened], ids=["envelopes", "flattened"])
def test_tables_with_foreign_keys_arrive_in_any_order(server: Target, form: Any) -> None:
    _create_shops(server)
    copy = Copy(server)
    copy.put(form(change({"id": 1, "shop": 1})), form(change({"id": 1}, topic="shops")))
    copy.put(form(change({"id": 1}, topic="shops", op="d")), form(change({"id": 1, "shop": 2})))
    assert (copy.rows(), copy.rows(table="shops")) == ([(1, 2)], [])


@pytest.mark.parametrize(
    ("connector", "headers", "left"), [("postgresql", [], 1), ("mysql", NEW_KEY, 1), ("mysql", [], 0)]
)
def test_only_a_real_delete_from_mysql_cascades(server: Target, connector: str, headers: Any, left: int) -> None:
    _create_shops(server, "ON DELETE CASCADE")
    copy = Copy(server)
    copy.put(change({"id": 1, "shop": 1}, connector=connector), change({"id": 1}, topic="shops", connector=connector))
    copy.put(change({"id": 1}, topic="shops", op="d", connector=connector, headers=headers))
    assert len(copy.rows()) == left


def test_other_records_keep_the_foreign_keys_in_a_batch_with_captured_ones(server: Target) -> None:
    _create_shops(server)
    message = Copy(server).stop_message(change({"id": 1}, topic="shops"), SinkRecord("t", 0, 0, {"id": 1}, {"shop": 9}))
    assert "(table t)" in message
    assert message.endswith("or drop the foreign key")


def test_a_foreign_key_that_is_checked_is_named_with_its_statement(server: Target) -> None:
    _create_shops(server)
    copy = Copy(server, {"moldau.replica.mode": "never"})
    record = change({"id": 1, "shop": 1})
    copy.obey(copy.stop_message(record), "drop the foreign key: ")
    copy.put(record)
    assert copy.rows() == [(1, 1)]


def test_a_user_who_may_not_write_as_a_replica_is_told_the_grant(
    postgresql: Target, plain_user: dict[str, str]
) -> None:
    _create_shops(postgresql, "ON DELETE CASCADE")
    copy = Copy(postgresql, plain_user)
    record = change({"id": 1, "shop": 1})
    assert "would cascade" in copy.stop_message(change({"id": 1}, topic="shops", op="d", headers=NEW_KEY))
    copy.obey(copy.stop_message(record))
    copy.put(record)
    assert copy.rows() == [(1, 1)]


def test_a_user_who_may_not_alter_is_told_the_statement(postgresql: Target, plain_user: dict[str, str]) -> None:
    postgresql.sql("CREATE TABLE t (id int PRIMARY KEY, a int); INSERT INTO t VALUES (1, 1)")
    copy = Copy(postgresql, plain_user)
    record = change({"id": 2, "b": "x"}, ("a", "b"))
    for _ in ("rename", "type"):
        copy.obey(copy.stop_message(record))
    copy.put(record)
    assert copy.rows("id, b") == [(1, "1"), (2, "x")]
    postgresql.sql("REVOKE INSERT ON t FROM plain")
    with pytest.raises(TableFailed, match=r"permission denied.*\(table t\): grant the sink's user"):
        copy.put(record)


@pytest.mark.parametrize(("mode", "value"), [("auto", 0), ("always", 5)])
def test_triggers_of_a_table_without_foreign_keys_fire_by_default(postgresql: Target, mode: str, value: int) -> None:
    postgresql.sql(
        "CREATE TABLE t (id int PRIMARY KEY, v int);"
        "CREATE FUNCTION zero() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN new.v = 0; RETURN new; END';"
        "CREATE TRIGGER zero BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION zero()"
    )
    copy = Copy(postgresql, {"moldau.replica.mode": mode})
    copy.put(change({"id": 1, "v": 5}))
    assert copy.rows() == [(1, value)]


def test_deferrable_keys_take_upserts_and_values_that_move(postgresql: Target) -> None:
    postgresql.sql("CREATE TABLE t (id int PRIMARY KEY DEFERRABLE, place int UNIQUE DEFERRABLE)")
    copy = Copy(postgresql)
    copy.put(*(change({"id": key, "place": place}) for key, place in [(1, 1), (2, 2), (1, 2), (2, 1)]))
    assert copy.rows() == [(1, 2), (2, 1)]


def test_a_unique_value_that_arrives_early_is_named_with_the_statement(target: Target) -> None:
    target.sql("CREATE TABLE t (id int PRIMARY KEY, place int)")
    target.sql("CREATE UNIQUE INDEX one_each ON t (place)")
    copy = Copy(target)
    copy.put(*(change({"id": key, "place": place}) for key, place in [(1, 1), (2, 2), (1, 0), (2, 1), (1, 2)]))
    early = [change({"id": 2, "place": 2}), change({"id": 1, "place": 3})]
    copy.obey(copy.stop_message(*early), "drop the constraint: ")
    copy.put(*early)
    assert copy.rows() == [(1, 3), (2, 2)]


def test_generated_columns_are_left_to_the_target(target: Target) -> None:
    key = "UNIQUE" if target.kind != "postgresql" else "PRIMARY KEY"
    target.sql(f"CREATE TABLE t (v int, w int, twice int GENERATED ALWAYS AS (v * 2) STORED, {key} (twice))")
    target.sql("CREATE TABLE u (id int PRIMARY KEY, v int, twice int GENERATED ALWAYS AS (v * 2) STORED)")
    copy = Copy(target)
    copy.put(*(change({"v": 1, "w": w, "twice": 2}, key=["twice"]) for w in (1, 2)))
    copy.put(*(change({"id": 1, "v": v, "twice": 2 * v}, topic="u") for v in (1, 2)))
    assert (copy.rows(), copy.rows(table="u")) == ([(1, 2, 2)], [(1, 2, 4)])


def test_an_identity_column_gets_the_values_of_the_source(postgresql: Target) -> None:
    postgresql.sql(
        "CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, n int GENERATED ALWAYS AS IDENTITY)"
    )
    records = [change({"id": 7, "n": n}) for n in (8, 9)]
    assert 'ALTER COLUMN "n" SET GENERATED BY DEFAULT' in Copy(postgresql, FIXED).stop_message(*records)
    copy = Copy(postgresql)
    copy.put(*records)
    assert copy.rows() == [(7, 9)]


def test_an_error_names_the_table_that_caused_it(postgresql: Target) -> None:
    postgresql.sql("CREATE TABLE t (id int); CREATE TABLE u (id int PRIMARY KEY)")
    first = change({"id": 1})
    with pytest.raises(TableFailed, match=r"\(table t\): add a primary key or a unique index"):
        Copy(postgresql).put(first, change({"id": 1}, topic="u"))


def test_a_session_that_its_url_switches_stays_switched(mariadb: Target) -> None:
    _create_shops(mariadb)
    copy = Copy(mariadb, {"connection.url": f"{mariadb.url}&sessionVariables=foreign_key_checks=0"})
    copy.put(change({"id": 1}, topic="shops"), SinkRecord("t", 0, 0, {"id": 1}, {"shop": 9}))
    assert copy.rows() == [(1, 9)]


def test_a_default_of_the_target_in_rows_that_are_older_than_its_column_is_reported(target, caplog):
    target.sql("CREATE TABLE t (id int PRIMARY KEY, late int DEFAULT 1, plain int, sent int DEFAULT 2)")
    Copy(target).put(change({"id": 1, "sent": 3}))  # no later run can tell that this row lacked the column
    assert [name for name in ("late", "plain", "sent") if f"lack the column {name}" in caplog.text] == ["late"]


def test_one_source_of_a_shared_table_changes_no_rows_of_the_others_unnoticed(target, caplog):
    def of_table(table, record):
        record.value["source"] |= {"name": "db", "db": "shop", "table": table}
        return record

    copy = Copy(target, {"truncate.enabled": "true"})
    copy.put(of_table("a", change({"id": 1})))
    copy.put(of_table("b", change({"id": 2, "x": 1}, types={"x": Schema("int32", default=1)})))
    assert copy.rows() == [(1, None), (2, 1)]
    assert "replace each other if their sources use the same keys" in caplog.text
    copy.put(of_table("b", change({"id": 2, "y": 1}, ("x", "y"))))
    assert "Once all source tables are migrated" in caplog.text
    copy.put(of_table("b", change({"id": 0}, op="t")))
    assert "the sink deletes the rows of all" in caplog.text


def test_key_fields_that_leave_out_a_part_of_the_source_key_get_a_warning(target, caplog):
    copy = Copy(target, {"primary.key.fields": "id"})
    copy.put(change({"id": 1, "tenant": 1}))
    assert "leaves out" not in caplog.text
    copy.put(change({"id": 1, "tenant": 2}, key=["id", "tenant"]))
    assert "also has tenant, but primary.key.fields leaves out" in caplog.text

"""Rows in PostgreSQL, and its answers when there is no way in."""

from __future__ import annotations

from typing import Any

import pytest
import sqlalchemy as sa
from sqlalchemy.dialects import postgresql as types

from moldau.connect.sql.address import PostgreSQLAddress, parse_address
from moldau.connect.sql.database import SqlTable, TableName
from moldau.connect.sql.postgresql.dialect import PostgreSQL
from tests.connect.sql.conftest import Target
from tests.support.brokers.ports import free_port

NAME = TableName(None, "t")


def _open(target: Target) -> PostgreSQL:
    address = parse_address(target.url)
    assert isinstance(address, PostgreSQLAddress)
    return PostgreSQL(address)


def _find(database: PostgreSQL) -> SqlTable:
    table = database.find(NAME)
    assert table is not None
    return table


def test_rows_are_added_changed_and_deleted(postgresql: Target) -> None:
    database = _open(postgresql)
    try:
        with database.transaction():
            database.create(NAME, {"a b": sa.BigInteger(), "c": sa.Text(), "d": sa.JSON()}, ["a b"])
            table = _find(database)
            database.insert(table, ["a b", "c", "d"], [(1, "x", "1"), (2, "y", None), (3, "z", '{"a": 1}')])
            database.upsert(table, ["a b", "c"], ["a b"], [(2, "new"), (4, None)])
            database.upsert(table, ["a b"], ["a b"], [(4,), (5,)])
        with database.transaction():
            database.add_columns(NAME, {"e": sa.Text()})
            table = _find(database)
            database.upsert(table, ["a b", "e"], ["a b"], [(2, "e")])
            database.delete(table, ["a b"], [(1,), (5,), (6,)])
    finally:
        database.close()
    assert postgresql.sql("SELECT * FROM t ORDER BY 1") == [
        (2, "new", None, "e"),
        (3, "z", {"a": 1}, None),
        (4, None, None, None),
    ]


def test_many_tables_share_a_few_temporary_ones(postgresql: Target) -> None:
    database = _open(postgresql)
    names = [TableName(None, f"t{number}") for number in range(50)]
    try:
        for _ in range(2):
            for number, name in enumerate(names):
                with database.transaction():
                    if database.find(name) is None:
                        database.create(name, {"id": sa.BigInteger(), f"of {number}": sa.Text()}, ["id"])
                    table = database.find(name)
                    assert table is not None
                    database.upsert(table, ["id", f"of {number}"], ["id"], [(1, "x")])
        with database.transaction():
            database.add_columns(names[30], {"new": sa.Text()})
            table = database.find(names[30])
            assert table is not None
            database.upsert(table, ["id", "of 30", "new"], ["id"], [(1, "y", "z")])
            count = "SELECT count(*) FROM pg_class WHERE relpersistence = 't' AND relkind = 'r'"
            assert database.connection.exec_driver_sql(count).scalar_one() <= 32
    finally:
        database.close()
    assert postgresql.sql("SELECT * FROM t30") == [(1, "y", "z")]


@pytest.mark.parametrize(
    ("column", "value"),
    [
        (sa.SmallInteger(), 2**15),
        (sa.Integer(), 2**31),
        (sa.BigInteger(), 2**63),
        (sa.Numeric(4, 2), 100),
        (sa.String(3), "four"),
        (types.UUID(), "no uuid"),
    ],
)
def test_values_beyond_a_column_are_refusals(
    postgresql: Target, column: sa.types.TypeEngine[Any], value: object
) -> None:
    database = _open(postgresql)

    def write() -> None:
        with database.transaction():
            database.create(NAME, {"a": column}, [])
            database.insert(_find(database), ["a"], [(value,)])

    try:
        with pytest.raises(PostgreSQL.data_errors):
            write()
    finally:
        database.close()


def test_a_server_that_does_not_answer_is_named() -> None:
    port = free_port()
    with pytest.raises(ConnectionError, match=f"cannot connect to PostgreSQL: .*{port}") as caught:
        PostgreSQL(PostgreSQLAddress({"host": "127.0.0.1", "port": str(port), "password": "secret"}))
    assert "secret" not in str(caught.value)
    assert "\n" not in str(caught.value)


@pytest.mark.parametrize("indexed", [True, False])
def test_open_numbers_are_looked_up_and_not_compared_with_each_row(postgresql: Target, indexed: bool) -> None:
    postgresql.sql(f"CREATE TABLE t (id bigserial {'PRIMARY KEY' if indexed else ''}, b text)")
    postgresql.sql("INSERT INTO t SELECT generate_series(1, 20000)")
    postgresql.sql("ANALYZE t")
    database = _open(postgresql)
    try:
        column = database.column("id")
        rows = sa.select(database.column("b"), column).select_from(database.clause(NAME)).order_by(column)
        assert database.is_indexed(NAME, "id") is indexed
        gaps = [(10 * gap, 10 * gap + 1) for gap in range(1, 2000)]
        late = database.within(rows, column, gaps, 1000, indexed=indexed)
        with database.transaction():
            found = [row.id for row in database.connection.execute(late)]
            shown = late.compile(database.connection, compile_kwargs={"literal_binds": True})
            plan = database.connection.exec_driver_sql(f"EXPLAIN ANALYZE {shown}").scalars().all()
    finally:
        database.close()
    assert found == [number for number in range(10, 5010) if number % 10 < 2]
    assert not any("Removed by Join Filter" in line for line in plan)
    scans = [line for line in plan if "Seq Scan on t" in line]
    assert all("loops=1)" in line for line in scans)
    assert indexed or scans

"""Tables: found, made and widened, whatever their names are."""

from __future__ import annotations

from pathlib import Path

import sqlalchemy as sa

from moldau.connect.sql.address import SQLiteAddress
from moldau.connect.sql.database import SqlTable, TableName
from moldau.connect.sql.sqlite import SQLite
from moldau.connect.sql.values import ColumnKind

ODD = 'it\'s "a" %s ? :name; ß'


def test_tables_and_columns_may_have_any_name(tmp_path: Path) -> None:
    database = SQLite(SQLiteAddress(str(tmp_path / "a.db")), writes=True)
    name = TableName(None, ODD)
    try:
        with database.transaction():
            assert database.find(name) is None
            database.create(name, {ODD: sa.Text(), "select": sa.BigInteger()}, [ODD])
            database.add_columns(name, {ODD + "2": sa.Boolean(), "%(a)s": sa.Text()})
            table = database.find(name)
        assert table is not None
        assert table.kinds == {
            ODD: ColumnKind.TEXT,
            "select": ColumnKind.INTEGER,
            ODD + "2": ColumnKind.BOOLEAN,
            "%(a)s": ColumnKind.TEXT,
        }
    finally:
        database.close()


def test_a_field_finds_its_column_in_another_case() -> None:
    table = SqlTable(TableName(None, "t"), {"userid": sa.Text(), "Name": sa.Text(), "name": sa.Text()})
    assert [table.column(field) for field in ("userId", "Name", "name", "other")] == ["userid", "Name", "name", None]

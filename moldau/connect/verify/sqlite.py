"""Reads SQLite as the target of a comparison. Row hashes, and the texts of uncommon values, are computed in Python."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

from moldau.connect.sql.database import Database, SqlTable
from moldau.connect.sql.values import ColumnKind, convert
from moldau.connect.verify.reader import CODE_POINTS, Checksum, Column, KeyRange, TableReader
from moldau.connect.verify.sides import TargetDatabase
from moldau.connect.verify.texts import Form, digest, text, unstorable

# The column kinds whose values can be turned from text into literals for a WHERE clause. Times and decimals are left
# out, because SQLite may store the same value in several formats.
_FORMS = {ColumnKind.INTEGER: Form.INTEGER, ColumnKind.TEXT: Form.TEXT, ColumnKind.BYTES: Form.BYTES}
_AS_INTEGER = "WHEN typeof({0}) = 'integer' THEN CAST({0} AS TEXT)"
_SECONDS = "'____-__-__ __:__:__"
_AS_TIMESTAMP = (
    f"WHEN typeof({{0}}) = 'text' AND {{0}} LIKE {_SECONDS}' AND {{0}} NOT GLOB '*[^-0-9: ]*' THEN {{0}} "
    f"WHEN typeof({{0}}) = 'text' AND {{0}} LIKE {_SECONDS}.______' AND substr({{0}}, 21) NOT GLOB '*[^0-9]*' "
    "THEN rtrim(rtrim({0}, '0'), '.')"
)
# SQL that converts the most common values to text. It is faster than calling a Python function for each value.
_SHORTCUTS = {
    ColumnKind.INTEGER: _AS_INTEGER,
    ColumnKind.DECIMAL: _AS_INTEGER,
    ColumnKind.TEXT: "WHEN typeof({0}) = 'text' THEN {0}",
    ColumnKind.TIMESTAMP: _AS_TIMESTAMP,
    ColumnKind.LOCAL_TIMESTAMP: _AS_TIMESTAMP,
}


class SqliteReader(TableReader):
    def __init__(self, target: SqliteTarget, table: SqlTable) -> None:
        """Read a SQLite table's columns, primary key and size, to prepare a comparison of its rows."""
        database = target.database
        name = target.database.quote(table.name)
        columns = {column: _column(database.quote(column), kind) for column, kind in table.kinds.items()}
        table_name = self.string(table.name.table)
        key = list(target.query(f"SELECT name FROM pragma_table_info({table_name}) WHERE pk ORDER BY pk"))
        definition = f"SELECT type, upper(sql) FROM sqlite_master WHERE name = {table_name} COLLATE NOCASE"
        [(kind, sql)] = target.query(definition)
        self._has_rowid = kind == "table" and "ROWID" not in sql
        if "COLLATE" in sql:
            columns = {column: described._replace(order="") for column, described in columns.items()}
        super().__init__(target.query, name, columns, [column for (column,) in key], 0)
        if self._has_rowid:
            [(self.estimated_rows,)] = target.query(f"SELECT count(*) FROM {name}")

    def literal(self, column: Column, text: str) -> str:
        """Convert a value from its text form to a SQL literal of the column's type."""
        if column.form is Form.BYTES:
            return f"x'{bytes.fromhex(text).hex()}'"
        return str(int(text)) if column.form is Form.INTEGER else self.string(text)

    def string(self, text: str | None) -> str:
        return "NULL" if text is None else "'" + text.replace("'", "''") + "'"

    def hash_sql(self, texts: Sequence[str]) -> str:
        """Return a plain SELECT list of the expressions in `texts`, in place of SQL that hashes them.

        The row hash is computed in Python instead, because a SQLite function takes at most 127 arguments.
        """
        return ", ".join(texts)

    def hashes(self, identity: Sequence[str], texts: Sequence[str], condition: str) -> Iterator[Sequence[Any]]:
        """Yield the identity columns and the hash of each matching row. The hash is computed in Python."""
        width = len(identity)
        for row in super().hashes(identity, texts, condition):
            yield *row[:width], digest(row[width:])

    def checksum(self, texts: Sequence[str], condition: str) -> Checksum:
        """Return the number of matching rows and the sum of their hashes."""
        rows = total = 0
        for row in self.query(self.select(texts, condition)):
            rows += 1
            total += digest(row)
        return rows, total

    def within(self, names: Sequence[str], key_range: KeyRange) -> str:
        """Return the condition for a key range.

        SQLite allows NULL in a key. Rows with such a key are assigned to the range that has no lower bound.
        """
        condition = super().within(names, key_range)
        nulls = " OR ".join(f"{self.columns[name].quoted} IS NULL" for name in names)
        return f"{condition} OR {nulls}" if key_range.low is None else f"{condition} AND NOT ({nulls})"

    def pieces(self, rows: int) -> Iterator[str]:
        """Yield SQL conditions that divide the table into rowid ranges. A table without a rowid is not divided."""
        after = "1 = 1"
        while self._has_rowid:
            last = list(self.query(f"SELECT rowid FROM {self.relation} WHERE {after} ORDER BY 1 LIMIT {rows - 1}, 1"))
            if not last:
                break
            yield f"{after} AND rowid <= {last[0][0]}"
            after = f"rowid > {last[0][0]}"
        yield after


def _column(quoted: str, kind: ColumnKind) -> Column:
    """Describe a SQLite column for the comparison: the SQL that gives its text, and how its values sort."""
    form = _FORMS.get(kind, Form.OTHER)
    text_sql = f"moldau_{kind.name}({{0}})"
    if kind in _SHORTCUTS:
        text_sql = f"CASE {_SHORTCUTS[kind]} ELSE {text_sql} END"
    order = CODE_POINTS if form is Form.TEXT else form.name
    return Column(quoted, form, text_sql, order, is_float=kind is ColumnKind.FLOAT)


def _stored_text(kind: ColumnKind, value: Any) -> str | None:
    """Return the text by which a stored value is compared with the source's value.

    A SQLite column can hold values of any type. If a value does not fit the declared kind, its text differs from the
    text of every valid value.
    """
    if value is None:
        return None
    # In this range, `repr` uses no exponent, so it already gives the decimal's text.
    if kind is ColumnKind.DECIMAL and isinstance(value, float) and 1e-4 <= abs(value) < 1e15:
        return repr(value).removesuffix(".0")
    if kind is not ColumnKind.ANY and isinstance(value, bytes) != (kind is ColumnKind.BYTES):
        return unstorable(repr(value))
    try:
        return text(convert(kind, [value])[0])
    except ValueError:
        return unstorable(repr(value))


class SqliteTarget(TargetDatabase):
    def __init__(self, database: Database) -> None:
        """Make the SQLite connection read-only, and register the functions that format values for comparison."""
        super().__init__(database)
        database.execute("PRAGMA query_only = ON")
        for kind in ColumnKind:
            database.driver.create_function(f"moldau_{kind.name}", 1, partial(_stored_text, kind), deterministic=True)

    def query(self, statement: str) -> Iterator[Sequence[Any]]:
        with self.database.snapshot():
            yield from self.database.driver.execute(statement)

    def reader(self, table: SqlTable) -> TableReader:
        return SqliteReader(self, table)

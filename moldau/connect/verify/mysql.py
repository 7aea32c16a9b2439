"""Reads MySQL and MariaDB as the source or the target of a comparison."""

from __future__ import annotations

import re
import struct
import sys
import time
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

import pymysql
from pymysql.cursors import SSCursor

from moldau.connect.cdc.events import Source
from moldau.connect.cdc.mysql.catalog import Catalog
from moldau.connect.cdc.mysql.columns import BINARIES, INTEGERS, SPATIAL, TEXTS, Table
from moldau.connect.cdc.mysql.connection import Connection, quoted
from moldau.connect.cdc.mysql.rights import Rights
from moldau.connect.cdc.mysql.server import Server
from moldau.connect.cdc.mysql.settings import BinlogSettings
from moldau.connect.cdc.mysql.snapshots.scans import read_cells, row_comparison, select_list
from moldau.connect.cdc.mysql.tables import CapturedTable, source_block
from moldau.connect.cdc.names import TableId
from moldau.connect.sql.database import SqlTable
from moldau.connect.sql.mysql import literals
from moldau.connect.verify.reader import CODE_POINTS, Column, Incomparable, Query, TableReader
from moldau.connect.verify.sides import SourceRow, SourceTable, TargetDatabase
from moldau.connect.verify.texts import HASH_DIGITS, LONGEST_BYTES, Form, text, without_trailing_zeros

_SOURCE_SESSION = ("SET SESSION TRANSACTION READ ONLY", "SET lock_wait_timeout = 5")
_DECLARED = re.compile(r"(\w+)(?:\((\d+)(?:,(\d+))?\))?")
_TRIMMED = "TRIM(TRAILING '.' FROM TRIM(TRAILING '0' FROM {}))"
_BYTES = f"IF(LENGTH({{0}}) > {LONGEST_BYTES}, CONCAT('sha256:', SHA2({{0}}, 256)), LOWER(HEX({{0}})))"
_TYPES = {
    **dict.fromkeys(INTEGERS, (Form.INTEGER, "{0} + 0")),  # adding 0 removes the padding of ZEROFILL
    **dict.fromkeys(TEXTS, (Form.TEXT, "{0}")),
    **dict.fromkeys(BINARIES, (Form.BYTES, _BYTES)),
    **dict.fromkeys((*SPATIAL, "geomcollection", "vector"), (Form.OTHER, _BYTES)),
    **dict.fromkeys(("bit", "year"), (Form.OTHER, "{0} + 0")),
    # Adding 0e0 gives the full precision. Otherwise the server prints only six digits of a FLOAT.
    **dict.fromkeys(("float", "double"), (Form.OTHER, "{0} + 0e0")),
    **dict.fromkeys(("datetime", "timestamp"), (Form.TIMESTAMP, "{0}")),
    "decimal": (Form.DECIMAL, "{0} + 0"),
    "date": (Form.DATE, "{0}"),
    "uuid": (Form.UUID, "{0}"),
}
_BINARY_COLLATIONS = ("utf8mb4_nopad_bin", "utf8mb4_0900_bin")
_FLOAT = struct.Struct("f")


class MySqlReader(TableReader):
    """Reads a MySQL table for a comparison. `name` is the table's quoted name."""

    def __init__(self, query: Query, name: str) -> None:
        """Read a MySQL table's columns, primary key and estimated size, to prepare a comparison of its rows."""
        described = _rows(query, f"SHOW FULL COLUMNS FROM {name}")
        columns = {column: _column(column, declared, collation) for column, declared, collation, *_ in described}
        key = [row[4] for row in _rows(query, f"SHOW INDEX FROM {name}") if row[2] == "PRIMARY"]
        [(estimate,)] = query(f"EXPLAIN FORMAT=JSON SELECT 1 FROM {name}")
        rows = re.search(r'"(?:rows|rows_examined_per_scan|estimated_rows)": *(\d+)', estimate)
        super().__init__(query, name, columns, key if columns.keys() >= {*key} else [], int(rows[1]) if rows else 0)

    def literal(self, column: Column, text: str) -> str:
        """Return a SQL literal of the column's type for the value with this text."""
        if column.form is Form.TEXT:
            charset = column.type.partition("_")[0]
            return f"CONVERT({self.string(text)} USING {quoted(charset)}) COLLATE {quoted(column.type)}"
        if column.form is Form.BYTES:
            return f"x'{bytes.fromhex(text).hex()}'"
        if not re.fullmatch(r"[-0-9a-f:. ]+", text):
            raise Incomparable(f"its key has the unexpected value {text!r}")
        return text if column.form in (Form.INTEGER, Form.DECIMAL) else f"'{text}'"

    def string(self, text: str | None) -> str:
        return "NULL" if text is None else f"_utf8mb4 x'{text.encode().hex()}'"

    def hash_sql(self, texts: Sequence[str]) -> str:
        """Return SQL that hashes a row's text expressions into a number."""
        # Use CONCAT, so that the hash is NULL if a text exceeds max_allowed_packet. CONCAT_WS would silently skip that
        # text.
        parts = (f"""IF({value} IS NULL, 'N', CONCAT('"', REPLACE({value}, '"', '""'), '"'))""" for value in texts)
        line = "CONCAT(" + ", ',', ".join(parts) + ")"
        return f"CAST(CONV(LEFT(SHA2({line}, 256), {HASH_DIGITS}), 16, 10) AS UNSIGNED)"

    def compared(self, names: Sequence[str], operator: str, values: Sequence[str]) -> str:
        """Return a SQL condition that compares key columns with values, in a form that can use an index."""
        return row_comparison(names, operator[0], operator, values)


def _rows(query: Query, statement: str) -> list[list[Any]]:
    """Run a catalog query and decode its cells, because some columns of MySQL's catalog are binary."""
    return [[cell.decode() if isinstance(cell, bytes) else cell for cell in row] for row in query(statement)]


def _column(name: str, declared: str, collation: str | None) -> Column:
    """Describe a MySQL column for the comparison: the SQL that gives its text, and how its values sort."""
    parts = _DECLARED.match(declared)
    assert parts is not None
    kind = parts[1].lower()
    length = int(parts[2] or 0)
    scale = int(parts[3] or 0)
    form, value = _TYPES.get(kind, (Form.OTHER, "{0}"))
    if (kind == "decimal" and scale) or (kind in ("time", "datetime", "timestamp") and length):
        value = _TRIMMED.format(value)
    order = form.name
    if form is Form.TEXT:
        order = CODE_POINTS if collation in _BINARY_COLLATIONS else f"MySQL {collation}"
    elif form is Form.UUID:  # MariaDB has its own order for UUIDs: it compares their groups from last to first
        order = "MariaDB UUID"
    text_sql = f"CAST({value} AS CHAR CHARACTER SET utf8mb4) COLLATE utf8mb4_bin"
    return Column(
        quoted=quoted(name),
        form=form,
        text=text_sql,
        order=order,
        type=collation or kind,
        is_float=kind in ("float", "double"),
    )


def _stream(driver: Any, statement: str) -> Iterator[Sequence[Any]]:
    with driver.cursor(SSCursor) as cursor:
        cursor.execute(statement)
        yield from cursor


class MySqlSourceTable:
    """A captured MySQL table, whose rows are converted as the connector converts them."""

    unsupported: Sequence[str] = ()
    heirs: Sequence[str] = ()
    generated: Sequence[str] = ()  # empty, because the binlog includes generated columns

    def __init__(self, settings: BinlogSettings, connection: Connection, table: Table) -> None:
        self._counts = settings.counts
        self._connection = connection
        self._table = CapturedTable(settings, table, is_read=True)
        self._adjusts_years = settings.adjusts_years is not False
        # The connector changes years below 100. By default, it also sends the original year in a header, so the target
        # gets the exact year. In that case, the report prefers zero dates as the explanation for a differing date.
        self._sends_years = settings.adjusts_years is None
        self._dated = [index for index, column in enumerate(table.columns) if column.type in ("date", "datetime")]
        self.adjusted: dict[str, str] = {}
        self.id = table.id
        self.events = self._table.events
        self.names: Sequence[str] = [column.name for column in table.columns]
        self.reader: TableReader = MySqlReader(partial(_stream, connection.driver), quoted(*self.id))
        self.source_block: Source = source_block(settings, self.id, time.time_ns() // 1000, "", 0, "true")

    def rows(self, texts: Sequence[str], condition: str, limit: int | None = None) -> Iterator[SourceRow]:
        """Yield the converted rows that match a condition, with the results of the SQL expressions in `texts`."""
        table = self._table.table
        width = len(self.names)
        statement = self.reader.select([select_list(table, self._table.used), *texts], condition)
        for cells in read_cells(self._connection, table, statement + ("" if limit is None else f" LIMIT {limit}")):
            self._note_adjusted_dates(cells)
            values = self._table.values(cells[:width])
            if self._counts.pop("unconverted_values", 0):
                pairs = zip(values, cells, strict=False)
                values[:] = [text(cell) if value is None else value for value, cell in pairs]
            yield SourceRow(values, cells[width:], sum(map(sys.getsizeof, cells)))

    def _note_adjusted_dates(self, cells: Sequence[Any]) -> None:
        """Record in `adjusted` the columns whose dates the connector changes: zero dates, and years below 100."""
        for index in self._dated:
            if cells[index] is None:
                continue
            year, month, day, *_ = cells[index]
            if not month or not day:
                if self._sends_years or self.names[index] not in self.adjusted:
                    self.adjusted[self.names[index]] = "its zero dates become null, or the default"
            elif year < 100 and self._adjusts_years and not (self._sends_years and self.names[index] in self.adjusted):
                self.adjusted[self.names[index]] = (
                    "its years below 100 become 1970 to 2069; set enable.time.adjuster=false to keep them"
                )


class MySqlSourceDatabase:
    errors: tuple[type[Exception], ...] = (pymysql.MySQLError,)

    def __init__(self, settings: BinlogSettings) -> None:
        """Connect to the MySQL source database whose tables are to be compared with a sink's tables."""
        self._settings = settings
        self._server = Server(settings)
        try:
            self._server.open()
            for statement in _SOURCE_SESSION:
                self._server.control.rows(statement)
        except BaseException:
            self._server.close()
            raise
        self._catalog = Catalog(settings, self._server)

    def tables(self) -> list[TableId]:
        tables = sorted(self._catalog.tables())
        captured = list(filter(self._settings.captures, tables))
        # The catalog hides the tables that the user may not read, so warn about them here.
        Rights(self._settings, self._server, None).require_listed(captured, ())
        return tables

    def table(self, table: TableId) -> SourceTable:
        if not self._settings.column_include and not self._settings.column_exclude:
            # Fail now if the user may not read all columns. The catalog would silently leave such columns out.
            self._server.control.rows(f"SELECT * FROM {quoted(*table)} LIMIT 0")
        described = self._catalog.describe(table)
        if described is None:
            raise Incomparable("the table was dropped meanwhile, or the user may not read it")
        return MySqlSourceTable(self._settings, self._server.control, described)

    def close(self) -> None:
        self._server.close()


class MySqlTarget(TargetDatabase):
    def _query(self, statement: str) -> Iterator[Sequence[Any]]:
        with self.database.snapshot():
            yield from _stream(self.database.driver, statement)

    def reader(self, table: SqlTable) -> TableReader:
        return MySqlReader(self._query, self.database.quote(table.name))

    def stored_texts(
        self, table: SqlTable, reader: TableReader, column: str, values: Sequence[Any]
    ) -> list[str | None]:
        """Return the texts that a MySQL column would hold after storing these values."""
        described = reader.columns[column]
        fitted = literals.fitted(table.declared[column], table.columns[column], values)
        if described.type == "float":
            fitted = [None if value is None else _FLOAT.unpack(_FLOAT.pack(value))[0] for value in fitted]
        # Times that Python cannot represent, such as zero dates, arrive as strings.
        elif described.type in ("time", "datetime", "timestamp"):
            fitted = [without_trailing_zeros(value) if isinstance(value, str) else value for value in fitted]
        elif described.type == "uuid":
            fitted = [value and value.lower() for value in fitted]
        return list(map(text, fitted))

"""Builds the SQL for reading a MySQL table in key order.

A read starts from a cursor, which can be stored in an offset.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Sequence
from decimal import Decimal
from typing import Any

from moldau.connect.cdc.incremental import Key
from moldau.connect.cdc.mysql import columns
from moldau.connect.cdc.mysql.columns import DAY_US, Column, Table, date_of, text_parser
from moldau.connect.cdc.mysql.connection import Connection, quoted
from moldau.connect.converters.logical_types import clock_text
from moldau.core.base.errors import ConfigError

_NUMBERED = (*columns.INTEGERS, "year", "bit", "enum", "set")
_CASTS = {"date": "DATE", "datetime": "DATETIME(6)", "timestamp": "DATETIME(6)", "time": "TIME(6)"}
_INDEXED_MAX = 3072  # the maximum size of an index key in bytes
_UNBOUNDED = (*columns.TEXTS[3:], *columns.BINARIES[3:])
# Text in these character sets keeps its bytes in a round trip through Unicode. In other character sets the bytes may
# change, and then sort differently.
_REVERSIBLE = (None, "latin1", "utf8", "utf8mb3", "utf8mb4", "ucs2", "utf16", "utf16le", "utf32")
# These characters have the same code in every character set. "?" is left out, because it may be the replacement for an
# unknown character.
_PORTABLE = re.compile(r"[ !#-9:;<=>A-Z_a-z]*")


class KeyOrder:
    """Builds cursors, conditions and ORDER BY clauses that follow the server's order of a key's columns.

    The constructor raises KeyError if the table lacks one of the columns.
    """

    def __init__(self, table: Table, names: tuple[str, ...]) -> None:
        self.names = names
        self.indexes = table.indexes(names)
        self._columns = [table.columns[at] for at in self.indexes]
        self._terms = self._sortable(map(quoted, names))
        self._width = len(table.columns)
        self._by_bytes = [index for index, column in enumerate(self._columns) if _is_irreversible(column)]
        # Callers append this text to their SELECT list. It selects the raw key bytes that `cursor` needs.
        self.selected_bytes = "".join(f", HEX({quoted(names[index])})" for index in self._by_bytes)

    def _sortable(self, terms: Iterable[str]) -> list[str]:
        """Shorten the long columns of a composite key to the length that an index can hold.

        ORDER BY compares only the start of a long value, so WHERE conditions must compare the same part. The shortened
        keys are still unique.
        """
        return [
            f"LEFT({term}, {_INDEXED_MAX})" if len(self.names) > 1 and _is_long(column) else term
            for term, column in zip(terms, self._columns, strict=True)
        ]

    def cursor(self, cells: Sequence[Any]) -> Key:
        """Return a row's key as JSON values that can be stored in an offset."""
        key = [_stored(column, cells[at]) for at, column in zip(self.indexes, self._columns, strict=True)]
        for index, digits in zip(self._by_bytes, cells[self._width :], strict=False):
            key[index] = {"hex": digits}
        return key

    def has_certain_place(self, key: Key) -> bool:
        """Return whether a key from the binlog can be compared reliably with a cursor.

        The binlog's text values are already decoded. In some character sets, encoding them again gives different bytes,
        which may sort differently.
        """
        return all(_PORTABLE.fullmatch(str(key[index])) for index in self._by_bytes)

    def order_by(self, direction: str = "") -> str:
        return " ORDER BY " + ", ".join(term + direction for term in self._terms) if self.names else ""

    def after(self, cursor: Key) -> str:
        """Return a SQL condition for the rows whose key is greater than the cursor."""
        literals = self._literals(cursor)
        plain = row_comparison(self._terms, ">", ">", literals)
        exact = self._as_in_index(self._terms, ">", ">", literals)
        if plain == exact or any(map(_has_control_character, cursor)):
            return exact
        return f"{plain} AND {exact}"  # `plain` is added because `exact` cannot use the index

    def up_to(self, cursor: Key) -> str:
        """Return a SQL condition for the rows whose key is less than or equal to the cursor."""
        return self._as_in_index(self._terms, "<", "<=", self._literals(cursor))

    def is_after(self, connection: Connection, key: Key, cursor: Key) -> bool:
        """Return whether `key` sorts after `cursor`.

        Integer keys are compared locally, and other keys by the server.
        """
        if all(column.type in _NUMBERED for column in self._columns):
            return key > cursor
        condition = self._as_in_index(self._literals(key), ">", ">", self._literals(cursor))
        return bool(connection.value(f"SELECT {condition}") == "1")

    def _as_in_index(self, left: Sequence[str], operator: str, last_operator: str, right: Sequence[str]) -> str:
        """Return SQL that compares two keys in the order of their index.

        MariaDB's index sorts a CHAR with its padding, even in a collation whose comparisons ignore the padding.
        """
        left, right = (list(map(_padded, self._columns, terms)) for terms in (left, right))
        return row_comparison(left, operator, last_operator, right)

    def _literals(self, key: Key) -> list[str]:
        return self._sortable(_literal(column, value) for column, value in zip(self._columns, key, strict=True))


def _is_irreversible(column: Column) -> bool:
    """Return whether a column's text may get different bytes in a round trip through Unicode."""
    return column.type in columns.TEXTS and column.charset not in _REVERSIBLE


def _padded(column: Column, term: str) -> str:
    """Wrap a SQL term in RPAD if its column is a CHAR with a NO PAD collation."""
    is_padded = column.type == "char" and "nopad" in (column.collation or "")
    return f"RPAD({term}, {column.length}, ' ')" if is_padded else term


def _has_control_character(value: Any) -> bool:
    """Return whether a cursor value contains a control character.

    Such a character sorts before the padding spaces of a CHAR column.
    """
    if isinstance(value, dict):
        value = bytes.fromhex(value["hex"]).decode("latin-1")
    return isinstance(value, str) and any(character < " " for character in value)


def _is_long(column: Column) -> bool:
    return column.type in _UNBOUNDED or (column.length or 0) > _INDEXED_MAX


def row_comparison(left: Sequence[str], operator: str, last_operator: str, right: Sequence[str]) -> str:
    """Return SQL that compares two rows column by column, because `(a, b) > (x, y)` would use no index."""
    condition = f"{left[-1]} {last_operator} {right[-1]}"
    for left_term, right_term in zip(left[-2::-1], right[-2::-1], strict=True):
        condition = f"{left_term} {operator} {right_term} OR {left_term} = {right_term} AND ({condition})"
    return f"({condition})"


def _stored(column: Column, value: Any) -> Any:
    """Convert a key's cell to a JSON value for a cursor. ENUM and SET become the numbers by which they sort."""
    kind = column.type
    if kind == "enum":
        if value and value not in column.members:  # the catalog has "?" for a character outside of utf8mb3
            raise ConfigError(f"the catalog garbles the ENUM value {value!r} of key column {column.name}; rename it")
        return column.members.index(value) + 1 if value in column.members else 0
    if kind == "set":
        return sum(1 << bit for bit, name in enumerate(column.members) if name in value.split(","))
    if kind in ("date", "datetime"):
        return f"{value[0]:04}-{value[1]:02}-{value[2]:02} {clock_text(value[3])}"
    if kind == "timestamp":
        return f"{date_of(value // DAY_US) if value else '0000-00-00'} {clock_text(value % DAY_US)}"
    if kind == "time":
        return clock_text(value)
    if isinstance(value, bytes):
        return value.hex()
    return format(value, "f") if isinstance(value, Decimal) else value


def _literal(column: Column, value: Any) -> str:
    """Return a SQL literal for a cursor value. The value is parsed or hex-encoded, so it cannot inject SQL."""
    kind = column.type
    if kind in _NUMBERED:
        return str(int(value))
    if kind in ("float", "double"):
        return f"{float(value):.17e}"
    if kind == "decimal":
        return format(Decimal(value), "f")
    if kind in columns.BINARIES:
        return f"x'{bytes.fromhex(value).hex()}'"
    is_bytes = isinstance(value, dict)
    text = f"x'{bytes.fromhex(value['hex']).hex()}'" if is_bytes else f"_utf8mb4 x'{str(value).encode().hex()}'"
    if kind in _CASTS or kind in columns.ADDRESSES:
        return f"CAST({text} AS {_CASTS.get(kind, kind)})"
    collation = f" COLLATE {quoted(column.collation)}" if column.collation else ""
    return f"CONVERT({text} USING {quoted(column.charset or 'utf8mb4')}){collation}"


def select_list(table: Table, wanted: Collection[int]) -> str:
    """Return a SELECT list with the columns at the `wanted` indexes, and NULL in place of each other column.

    The user therefore needs no right to read the other columns.
    """
    return ", ".join(_selected(column) if at in wanted else "NULL" for at, column in enumerate(table.columns))


def _selected(column: Column) -> str:
    """Return the SQL expression that selects a column's exact value."""
    if column.type == "vector":  # without the cast, the driver would decode a VECTOR as text
        return f"CAST({quoted(column.name)} AS BINARY)"
    # Adding 0e0 gives the full precision. Otherwise the server prints only six digits of a FLOAT, and rounds a
    # DOUBLE(M,D).
    return quoted(column.name) + {"float": " + 0e0", "double": " + 0e0", "bit": " + 0"}.get(column.type, "")


def read_cells(connection: Connection, table: Table, statement: str) -> Iterator[list[Any]]:
    """Run a query that uses the table's `select_list`, and yield its rows with parsed values as they arrive."""
    parsers = [(at, parse) for at, column in enumerate(table.columns) if (parse := text_parser(column))]
    for fetched in connection.stream(statement):
        row = list(fetched)
        for at, parse in parsers:
            if row[at] is not None:
                row[at] = parse(row[at])
        yield row

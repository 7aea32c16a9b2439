"""Masks the current rows of a captured table, and converts them to Arrow columns of the declared types."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from datetime import UTC
from typing import Any

import duckdb
import msgspec
import pyarrow as pa
import pyarrow.compute as pc
from duckdb.sqltypes import VARCHAR, DuckDBPyType

from moldau.client.views.captured_tables import TableDeclaration
from moldau.serialization.changes.cell_rules import DAY_US
from moldau.serialization.changes.column_types import ColumnType
from moldau.serialization.changes.column_values import load_json
from moldau.serialization.changes.snapshot_command import snapshot_command
from moldau.serialization.changes.snapshot_marks import RENAMES_HEADER
from moldau.serialization.masks.paths import masked_by_all_paths, with_renames
from moldau.sql.captured.changes import PROBLEM
from moldau.sql.errors import QueryError
from moldau.sql.tables import quoted
from moldau.sql.topics.decoding import DecodedRecord, RecordMask
from moldau.sql.views.column_types import example_row, parsed_type
from moldau.streams.columnar.columns import to_column
from moldau.streams.sql.syntax.errors import SqlError
from moldau.streams.sql.topics.value_readers import value_reader
from moldau.streams.sql.values.conversions import arrow_type, restored, to_arrow
from moldau.streams.sql.values.types import TIMESTAMPTZ, field_type

# Decoded rows have two more columns. NOTES is null for most rows. Otherwise it is a JSON object, which says for each
# column why it lacks the exact value. The name PROBLEM stands for the whole row.
KEY = "key"
NOTES = "notes"
ROUNDED = "rounded"

_JSON_TEXT = ColumnType("Json", items=ColumnType("Json"))  # tells a JSON column's reader to parse strings
_JSON_AS_TEXT = {"JSON": VARCHAR, "JSON[]": duckdb.list_type(VARCHAR)}
_SIGNS = {"infinity": 1, "-infinity": -1}
_INFINITIES = {"date": 2**31 - 1, "timestamp": 2**63 - 1, TIMESTAMPTZ: 2**63 - 1}  # as DuckDB stores them
_LOST_DAYS = (
    "its records do not tell hours from days and months; set interval.handling.mode=string, and run "
    f"{snapshot_command()}"
)
_ZERO_DATE = "0000-00-00"  # MySQL's value for "no date"


class TableColumns:
    """The columns of a captured table, as one user sees them. A masked column is text.

    In Arrow, the columns are named `column_0`, `column_1` and so on. `names` maps these names to the declared ones.
    """

    def __init__(self, table: TableDeclaration, mask: RecordMask | None) -> None:
        """Parse the declared types. Raise QueryError if the declaration is invalid."""
        self._mask = mask
        self._synonyms = with_renames({}, [(RENAMES_HEADER, msgspec.json.encode(table.timed_renames))])
        try:
            if any(not name or "\0" in name for name in table.columns):
                raise ValueError("a column name is invalid")
            self.types = {name: parsed_type(text) for name, text in table.columns.items()}
        except (duckdb.Error, SqlError, ValueError, RecursionError) as error:
            problem = f"the declaration of {table.topic} is invalid ({error!s:.100})"
            raise QueryError(f"{problem}: restart its connector") from None
        example = example_row(self.types)
        self.masked = [name for name, value in self._masked(example).items() if value != example[name]]
        self.types |= dict.fromkeys(self.masked, VARCHAR)
        self.names = {f"column_{index}": name for index, name in enumerate(self.types)}
        self.schema = pa.schema({field: _arrow_type(self.types[name]) for field, name in self.names.items()})

    @property
    def select(self) -> str:
        """The SELECT for `ScannedTable.select`, which gives the columns their declared names and types."""
        values = []
        for field, name in self.names.items():
            kind = self.types[name]
            values.append(f"{field if kind.id in _INFINITIES else restored(field, kind)} AS {quoted(name)}")
        return f"SELECT {', '.join(values)} FROM {{}}"

    def decode(self, stored: Sequence[tuple[bytes, bytes]], fields: Iterable[str]) -> pa.Table:
        """Convert pairs of a key and a row's JSON to a table with KEY, NOTES and the given columns of `schema`."""
        rows = [load_json(row) for _, row in stored]
        notes = {index: {PROBLEM: str(row[PROBLEM])} for index, row in enumerate(rows) if PROBLEM in row}
        if self._mask is not None:
            absent = dict.fromkeys(self.types)  # a mask also hides that a value is NULL
            rows = [self._masked(absent | row) for row in rows]
        columns = {field: self._column(self.names[field], rows, notes) for field in fields}
        columns[KEY] = pa.array([key for key, _ in stored], pa.binary())
        encoded = {index: msgspec.json.encode(note) for index, note in notes.items()}
        columns[NOTES] = pa.array(map(encoded.get, range(len(rows))), pa.binary())
        return pa.table(columns)

    def _column(self, name: str, rows: list[dict[str, Any]], notes: dict[int, dict[str, str]]) -> pa.Array:
        """Convert one column. Add a note for each value that is rounded, or that is NULL because it does not fit."""
        kind = self.types[name]
        cells: list[Any] = []
        infinities: dict[int, int] = {}

        def note(text: str) -> None:
            notes.setdefault(len(cells), {})[name] = text

        read = _reader(kind, lambda: note(ROUNDED))
        for row in rows:
            value = row.get(name)
            try:
                if type(value) is dict and PROBLEM in value:
                    raise ValueError(value[PROBLEM])
                cells.append(read(value, _JSON_TEXT))
            except ValueError as error:
                time_text = str(value) if kind.id in _INFINITIES else ""
                if time_text in _SIGNS:
                    infinities[len(cells)] = _SIGNS[time_text] * _INFINITIES[kind.id]
                elif not time_text.startswith(_ZERO_DATE):
                    note(str(error))
                cells.append(None)
        column = to_arrow(to_column(name, field_type(kind), cells)).cast(_arrow_type(kind))
        if infinities:
            return pc.coalesce(column, pa.array(map(infinities.get, range(len(cells))), column.type))
        return column

    def _masked(self, row: dict[str, Any]) -> dict[str, Any]:
        """Mask a row inside all wrappers that its record may have, so that each of the topic's rules matches."""
        if (mask := self._mask) is None:
            return row
        wrapped = {"schema": None, "payload": {"op": "r", "source": {}, "after": row}}
        shown = masked_by_all_paths(wrapped, lambda value: mask(DecodedRecord(None, value, [], self._synonyms)).value)
        for wrapper in ("payload", "after"):
            shown = shown.get(wrapper) if type(shown) is dict else shown
        return shown if type(shown) is dict else dict.fromkeys(row, shown)


def _reader(kind: DuckDBPyType, on_rounding: Callable[[], None]) -> Callable[[Any, ColumnType], Any]:
    """Return the function that converts a column's values. JSON keeps the text that the database has sent."""
    read = value_reader(_JSON_AS_TEXT.get(str(kind), kind), UTC, on_rounding=on_rounding)
    if str(kind) == "INTERVAL":
        return lambda value, types: read(_interval_text(value), types)
    if str(kind) == "INTERVAL[]":
        return lambda value, types: read(_interval_texts(value), types)
    return read


def _interval_text(value: Any) -> Any:
    """Return a number of microseconds as an interval without days. Any other interval arrives as text."""
    return f"{value} microseconds" if type(value) is int else value


def _interval_texts(values: Any) -> Any:
    """Convert an array's numbers of microseconds to intervals. Raise ValueError if one may include days or months."""
    if type(values) is not list:
        return values
    if any(type(value) is int and abs(value) >= DAY_US for value in values):
        raise ValueError(_LOST_DAYS)
    return [_interval_text(value) for value in values]


def _arrow_type(kind: DuckDBPyType) -> pa.DataType:
    """Return a column's Arrow type. Unlike in stream programs, a TIMESTAMP has no zone, so that infinity survives."""
    return pa.timestamp("us") if kind.id == "timestamp" else arrow_type(field_type(kind))

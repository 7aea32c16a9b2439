"""Parses the user's display options for records: formats and extra columns.

They are URL parameters (`key_format`, `value_format` and `column`), so that they apply to searches, live tails, exports
and links to records alike.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from moldau.console.errors import PageError
from moldau.console.records.display import DisplayRecord, json_text
from moldau.console.records.field_paths import MISSING, RecordPath, parse_path
from moldau.console.records.filter_expressions import InvalidFilter
from moldau.core.base.errors import ConfigError
from moldau.serialization.formats import FORMATS, format_named

COLUMNS_MAX = 20
_TITLES = {"json": "JSON", "uuid": "UUID", "msgpack": "MessagePack", "json-schema": "JSON Schema"}


class RecordView(NamedTuple):
    """The formats and extra columns for showing records. An empty format is detected automatically."""

    key_format: str = ""
    value_format: str = ""
    columns: tuple[RecordPath, ...] = ()

    @property
    def formats(self) -> dict[str, str]:
        """The query parameters for a link to a record."""
        return {"key_format": self.key_format, "value_format": self.value_format}

    @property
    def query(self) -> dict[str, Any]:
        """The query parameters for a link to a record list with this view."""
        return {**self.formats, "column": [column.expression for column in self.columns] or None}

    def without(self, column: RecordPath) -> RecordView:
        return self._replace(columns=tuple(other for other in self.columns if other != column))


def parse_view(query: Mapping[str, Sequence[str]]) -> RecordView:
    """Parse the record formats and columns from a query string. Raise PageError if they are invalid."""
    names = (query.get(f"{part}_format", [""])[-1] for part in ("key", "value"))
    try:
        key_format, value_format = (name and format_named(name).name for name in names)
        columns = tuple(dict.fromkeys(parse_path(text) for text in query.get("column", ()) if text.strip()))
    except ConfigError as error:
        raise PageError(f"The format cannot be used: {error}") from None
    except InvalidFilter as error:
        raise PageError(f"The column cannot be used: {error}") from None
    if len(columns) > COLUMNS_MAX:
        raise PageError(f"A list can have at most {COLUMNS_MAX} fields as columns.")
    return RecordView(key_format, value_format, columns)


def format_titles(*, with_schemas: bool) -> dict[str, str]:
    """Return the titles of the formats to offer, by name. `bytes` is left out in favour of hex and base64."""
    names = (name for name, form in FORMATS.items() if name != "bytes" and (with_schemas or not form.schema_type))
    return {name: _TITLES.get(name, name.capitalize()) for name in names}


def cell_of(column: RecordPath, record: DisplayRecord) -> tuple[Any, str]:
    """Return a record's value for a column, and its text. The text of a missing field is empty."""
    value = column.of(record)
    return value, "" if value is MISSING else json_text(value)

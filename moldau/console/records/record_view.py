"""Formats and columns are part of the URL. They apply to searches, filters, live views, exports and links to records.

By default, a key or value with a schema id is decoded with its schema. Other data is shown as JSON, text or hex. The
parameters `key_format` and `value_format` choose a format, such as `msgpack` or `long`. A record that does not fit the
format is marked "not decoded" and shown as bytes, with the reason.

Up to 20 `column` parameters each name a field, such as `user.id`, `lines[0].sku`, `key.id`, `headers.region` or
`value["unit price"]`. **Columns** offers up to 300 fields of the records shown, and you can type others.

Click a key, a cell or a value of at most 500 characters to filter by it, exclude it, or make its field a column. The
arrow keys move along a row and through JSON, and Enter opens the same menu.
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
    """An empty format is the automatic one."""

    key_format: str = ""
    value_format: str = ""
    columns: tuple[RecordPath, ...] = ()

    @property
    def formats(self) -> dict[str, str]:
        """The query parameters for a link to a record."""
        return {"key_format": self.key_format, "value_format": self.value_format}

    @property
    def query(self) -> dict[str, Any]:
        """The query parameters for a list."""
        return {**self.formats, "column": [each.expression for each in self.columns] or None}

    def without(self, column: RecordPath) -> RecordView:
        return self._replace(columns=tuple(each for each in self.columns if each != column))


def parse_view(query: Mapping[str, Sequence[str]]) -> RecordView:
    """Raises PageError."""
    names = (query.get(f"{part}_format", [""])[-1] for part in ("key", "value"))
    try:
        key_format, value_format = (name and format_named(name).name for name in names)
        columns = tuple(dict.fromkeys(parse_path(each) for each in query.get("column", ()) if each.strip()))
    except ConfigError as error:
        raise PageError(f"The format cannot be used: {error}") from None
    except InvalidFilter as error:
        raise PageError(f"The column cannot be used: {error}") from None
    if len(columns) > COLUMNS_MAX:
        raise PageError(f"A list can have at most {COLUMNS_MAX} fields as columns.")
    return RecordView(key_format, value_format, columns)


def format_titles(*, with_schemas: bool) -> dict[str, str]:
    """The formats to offer, by name. Raw bytes cannot be read or typed: hex and base64 stand for them."""
    return {
        name: _TITLES.get(name, name.capitalize())
        for name, each in FORMATS.items()
        if name != "bytes" and (with_schemas or not each.schema_type)
    }


def cell_of(column: RecordPath, record: DisplayRecord) -> tuple[Any, str]:
    """A column's value, and its text. A missing field has no text."""
    value = column.of(record)
    return value, "" if value is MISSING else json_text(value)

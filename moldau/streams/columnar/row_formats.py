"""Lets a generated value class be encoded differently in user topics than in internal topics and state.

The rows of SQL tables and views use it, because SQL has more types than the DSL. Does not import polars.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from moldau.worker.class_fields import ROW_FORMAT

if TYPE_CHECKING:
    from msgspec import inspect as mi

    from moldau.serialization.changes.cell_rules import CellRule, Output
    from moldau.serialization.changes.payloads import Payload, PayloadReader
    from moldau.serialization.schema_cache import CachedSchema
    from moldau.serialization.structs.registry import StructRegistry
    from moldau.streams.columnar.projections.projection_protocol import Projection
    from moldau.streams.columnar.records import RecordColumns


class ValueDecoder(Protocol):
    """Reads the values of one type in one format."""

    def decode_batch(self, records: RecordColumns) -> list[Any] | None:
        """Decode all values at once, faster than `decode`.

        Return None if there is no faster way, or if any value is invalid or null.
        """

    def decode(self, values: Sequence[bytes]) -> list[Any]:
        """Decode the values. Raise Broken if one is invalid."""


class RowFormat(Protocol):
    """Converts between the rows of a generated class and their encoding in a user's topic.

    A conversion that fails raises ValueError. The format's `repr` serves as the fingerprint of the class.
    """

    is_plain: bool  # whether the class's default JSON encoding is also the one used in topics
    key_columns: Sequence[str]  # the columns that are read from the record key
    attributes: Mapping[str, str]  # the class's attribute names, by column
    columns: Mapping[str, Any]  # SQL types, by column
    decoded: set[str]  # the columns that are read from a change event; a row has NULL in all others
    text_column: str | None  # if set, this column receives the whole value as text, regardless of the format
    schema: CachedSchema | None  # the registered schema that defines the columns
    options: tuple[object, ...]  # the settings that go into the fingerprint, besides the columns

    def key(self, payload: Payload) -> list[Any]:
        """Extract the values of `key_columns` from a record key.

        If no key format is declared, the payload holds an undecoded `msgspec.Raw`.
        """

    def row(self, payload: Payload, key: Sequence[Any] = (), unchanged: Collection[str] = ()) -> Any:
        """Convert a decoded payload to a row. The `unchanged` columns may be null: they are filled in later."""

    def plain_json_reader(self) -> Callable[[bytes, Sequence[Any]], bytes | None]:
        """Return a function that converts a JSON value and its key to internal JSON, or gives None to ask for `row`."""

    def narrowed(self, column: str, rule: CellRule) -> CellRule:
        """Adapt a rule of the compiled JSON converter to a column.

        The returned rule accepts only values that fit the column, and writes them as the row class does.
        """

    def captured_outputs(self, outputs: Mapping[str, Output]) -> tuple[Mapping[str, Output | None], list[Output]]:
        """Adapt the conversions of a change event's columns, so that they give the same values as the method `row`.

        Return the conversions for the row's fields, and the conversions for its key.
        """

    def decoder(self, read: PayloadReader) -> ValueDecoder: ...

    def projection(self, needed: Sequence[str], registry: StructRegistry | None) -> Projection | None:
        """Return a reader of only the `needed` fields, if possible. Without a registry, the values are plain JSON."""

    def captured_types(self) -> Mapping[str, mi.Type]:
        """Return the required types of a change event's columns. Convert the columns before calling `row()`."""

    def to_json(self, row: Any) -> bytes: ...

    def json_fields(self) -> list[str]:
        """Return the names and paths that the header `moldau.json.strings` may list."""

    def typed_form(self, form: str) -> tuple[type, Callable[[Any], Any]]:
        """Return a Struct class and a converter from rows to that class. They are for formats other than JSON."""

    def queried(self, row: Any) -> dict[str, Any]:
        """Convert a row to the dict that an interactive query returns."""


def row_format(cls: Any) -> RowFormat | None:
    return getattr(cls, ROW_FORMAT, None)

"""Lets a generated value class have another form in a user's topic than in internal topics and state.

The rows of SQL tables and views use it, because SQL has more types than the DSL. Does not import polars.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol

from moldau.worker.class_fields import ROW_FORMAT

if TYPE_CHECKING:
    import polars as pl
    from msgspec import inspect as mi

    from moldau.serialization.changes.payloads import Payload, PayloadReader
    from moldau.serialization.schema_cache import CachedSchema
    from moldau.streams.columnar.records import RecordColumns


class ValueDecoder(Protocol):
    """Reads the values of one type in one format."""

    def decode_batch(self, records: RecordColumns) -> list[Any] | None:
        """All values, if there is a faster way than `decode`. None if there is not, or if one is invalid or null."""

    def decode(self, values: Sequence[bytes]) -> list[Any]:
        """Raises Broken."""


class RowFormat(Protocol):
    """Conversions raise ValueError. Its `repr` is the class's fingerprint."""

    is_plain: bool  # the class's own JSON is also its JSON in a topic
    key_columns: Sequence[str]  # those that are read from the record key
    attributes: Mapping[str, str]  # of the class, by column
    columns: Mapping[str, Any]  # with their SQL types
    text_column: str | None  # it gets the whole value as text, whatever the format is
    schema: CachedSchema | None  # the registered one that the columns are from
    options: tuple[object, ...]  # the part of the fingerprint that does not list the columns

    def key(self, payload: Payload) -> list[Any]:
        """Return the values of `key_columns`. A key without a format is a `msgspec.Raw`."""

    def row(self, payload: Payload, key: Sequence[Any] = (), unchanged: Collection[str] = ()) -> Any:
        """Return an instance of the class. The `unchanged` columns may be null, because they are filled in later."""

    def decoder(self, read: PayloadReader) -> ValueDecoder: ...

    def json_projection(self, needed: Sequence[str]) -> Callable[[RecordColumns], dict[str, pl.Series] | None]:
        """Return a function that reads some fields as columns, or gives None if whole values must be decoded."""

    def captured_types(self) -> Mapping[str, mi.Type]:
        """Return the types to which the columns of a change event are converted for `row`."""

    def to_json(self, row: Any) -> bytes: ...

    def json_fields(self) -> list[str]:
        """Return the names and paths that the header `moldau.json.strings` may list."""

    def typed_form(self, form: str) -> tuple[type, Callable[[Any], Any]]:
        """Return the Struct for a format other than JSON, and the function that turns a row into one."""

    def queried(self, row: Any) -> dict[str, Any]:
        """Return a row as queries show it."""


def row_format(cls: Any) -> RowFormat | None:
    return getattr(cls, ROW_FORMAT, None)

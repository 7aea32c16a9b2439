"""Decodes the records of a view to its declared columns, with the converters that stream programs use."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import cached_property, lru_cache, partial
from typing import Any

import numpy as np
import polars as pl
import pyarrow as pa

from moldau.client.views.declaration import ViewDeclaration, ViewKind
from moldau.serialization.changes.column_types import UNKNOWN_TYPE, ColumnType
from moldau.serialization.changes.column_values import load_json
from moldau.serialization.changes.payloads import UNREADABLE, Payload, PayloadReader, msgpack_payload, registry_payload
from moldau.serialization.schema_cache import SchemaCache, wait_for_registry
from moldau.serialization.schemas import exact_json
from moldau.serialization.settings import SerializerSettings
from moldau.serialization.structs.registry import StructRegistry
from moldau.sql.documents.batches import Unreadable
from moldau.sql.documents.shapes import take_name
from moldau.sql.errors import QueryError
from moldau.sql.run import QueryRun
from moldau.sql.tables import quoted
from moldau.sql.topics.decoding import RecordMask, TopicDecoder
from moldau.sql.topics.table import TopicBatch
from moldau.sql.views.column_types import column_types, example_row, parsed_type
from moldau.streams.columnar.columns import field_column
from moldau.streams.columnar.value_decoders import schema_ids
from moldau.streams.dsl.topology import JSON, REGISTRY_FORMATS
from moldau.streams.sql.topics.column_projection import ColumnProjection
from moldau.streams.sql.topics.rows import SqlRows
from moldau.streams.sql.values.conversions import arrow_type, restored, to_arrow
from moldau.streams.sql.values.types import field_type

# Creating a view's decoders takes longer than decoding the few new records of a repeated query, so they are kept.
_json_projection = lru_cache(ColumnProjection)


@lru_cache
def _sql_rows(columns: tuple[tuple[str, str], ...], form: str) -> SqlRows:
    return SqlRows("Row", {name: parsed_type(text) for name, text in columns}, form=form)


class ViewRows:
    """Converts the records of a view to Arrow tables during one query.

    `schema` has the declared columns, under the names `column_0`, `column_1` and so on. Their Arrow types are those of
    stream programs. The SQL of `select` gives the columns their declared names and types.

    A record that does not fit the columns is skipped with a warning. With `is_strict`, it raises QueryError instead.
    """

    def __init__(self, run: QueryRun, view: ViewDeclaration, mask: RecordMask | None, *, is_strict: bool) -> None:
        self._run = run
        self.view = view
        self._mask = mask
        self._is_strict = is_strict
        self.absent_columns: set[str] = set()  # the columns that some records lack
        self.types = column_types(view, mask)
        self.columns = {f"column_{index}": column for index, column in enumerate(self.types)}
        self.schema = pa.schema(zip(self.columns, map(arrow_type, map(field_type, self.types.values())), strict=True))

    def select(self, record_columns: Sequence[str], expressions: Mapping[str, str]) -> str:
        """Return the SELECT for `ScannedTable.select`. It has the declared columns, and then `record_columns`.

        `expressions` has the SQL of the columns that must not get their declared types.
        """
        taken = set(record_columns)
        declared = [
            f"{expressions.get(column) or self.declared_value(name)} AS {quoted(take_name(column, self.types, taken))}"
            for name, column in self.columns.items()
        ]
        return f"SELECT {', '.join([*declared, *record_columns])} FROM {{}}"

    def declared_value(self, name: str) -> str:
        """Return the SQL that converts a column of `schema` to its declared type."""
        return restored(name, self.types[self.columns[name]])

    def decode(self, batch: TopicBatch, names: Sequence[str]) -> pa.Table:
        """Return the named columns of `schema` and `RECORD_COLUMNS`. A tombstone's declared columns are NULL."""
        self._run.check()
        fields = {name: self._rows.attributes[self.columns[name]] for name in names if name in self.columns}
        needed = list(fields.values())
        columns = None
        spans = batch.records.spans if batch.records.is_from_kernels else None
        if needed and self._mask is None and self.view.format == JSON and spans is not None:
            columns = _json_projection(self._rows, tuple(needed)).read(spans)
        if columns is None:
            batch, columns = self._decode_singly(batch, needed)
        # Old records may lack a column that was added to the view later. An updating view needs no such check, because
        # rebuilding the view replaces its old rows.
        if self.view.kind is not ViewKind.UPDATING:
            self._check_nulls(batch, {self.columns[name]: columns[field] for name, field in fields.items()})
        return pa.table(
            {name: to_arrow(columns[fields[name]]) if name in fields else batch.fixed(name) for name in names}
        )

    def _check_nulls(self, batch: TopicBatch, columns: Mapping[str, pl.Series]) -> None:
        """Warn of the columns that are NULL because a record has no such field.

        This happens to records that were written before the column was added to the view. Those records come first, so
        only each column's first NULL is checked.
        """
        for name, column in columns.items():
            if column.has_nulls():
                first = batch.only(np.arange(len(batch)) == column.is_null().arg_max())
                if (data := first.records.values[0]) and name not in self._payload_reader(first)(data)[0]:
                    self.warn_of_absent_columns([name])

    def warn_of_absent_columns(self, names: Iterable[str]) -> None:
        """Warn that some records lack these columns, and add the columns to `absent_columns`."""
        for name in sorted(names):
            self.absent_columns.add(name)
            self._run.warn(
                f"{self.view.topic}: {name} is NULL in the rows from before that column was added or renamed; "
                "to compute them again, give the view a new topic with WITH (topic = '...')"
            )

    def warn_of_masked_columns(self) -> None:
        """Warn if the query uses a masked column.

        Normally, decoding a record triggers this warning. A query of cached rows may decode no record, so this method
        decodes an example row.
        """
        if self._mask is not None:
            self._decoders[1].value(exact_json.dumps(example_row(column_types(self.view, None))), [])

    @cached_property
    def _rows(self) -> SqlRows:
        return _sql_rows(tuple((name, str(kind)) for name, kind in self.types.items()), self.view.format)

    def _decode_singly(self, batch: TopicBatch, fields: Sequence[str]) -> tuple[TopicBatch, dict[str, pl.Series]]:
        """Decode one record at a time. Return the records that fit the declaration, and their columns."""
        read = self._payload_reader(batch)
        rows = []
        reasons = {}
        for index, data in enumerate(batch.records.values):
            try:
                payload: Payload = ({}, UNKNOWN_TYPE) if data is None else read(data)
                rows.append(self._rows.row(self._masked(payload, batch, index) if self._mask and data else payload))
            except UNREADABLE as error:
                # The error can quote the record, so it is hidden in a masked topic.
                reasons[index] = "it does not fit the view's columns" + ("" if self._mask else f" ({error})")
        if reasons:
            batch.skip(reasons)
            if self._is_strict:
                raise QueryError(f"{self._run.warnings()[0]}. If the view's types have changed, give it a new topic")
            batch = batch.only(~np.isin(np.arange(len(batch)), list(reasons)))
        return batch, {field: field_column(field, rows, self._rows.value) for field in fields}

    def _payload_reader(self, batch: TopicBatch) -> PayloadReader:
        """Return the function that parses the values of a batch. Fetch the batch's schemas if the format has any."""
        if self.view.format in REGISTRY_FORMATS:
            fetch = partial(self._registry.fetch, schema_ids(batch.records))
            wait_for_registry(fetch, timeout_s=self._run.connection.timeout_s, on_wait=lambda _: self._run.check())
            return partial(registry_payload, self._registry)
        return (lambda data: (load_json(data), UNKNOWN_TYPE)) if self.view.format == JSON else msgpack_payload

    @cached_property
    def _registry(self) -> StructRegistry:
        if self._run.registry is None:
            raise QueryError(f"the format of {self.view.topic} needs a schema registry: set MOLDAU_REGISTRY")
        return StructRegistry(SchemaCache(SerializerSettings(), [self._run.registry])).of_topic(self.view.topic)

    @cached_property
    def _decoders(self) -> list[TopicDecoder]:
        """A decoder without the mask, and a decoder with the mask."""
        return [TopicDecoder(self._run, self.view.topic, mask) for mask in (None, self._mask)]

    def _masked(self, payload: Payload, batch: TopicBatch, index: int) -> Payload:
        """Replace each field of a record's payload that the mask changes.

        Masking rules apply to the output of `TopicDecoder`, which also has the former names of renamed fields. So
        `TopicDecoder` decodes the record twice, with and without the mask, and the results are compared.
        """
        plain, masked = (decoder.value(batch.records.values[index], batch.headers[index]) for decoder in self._decoders)
        if type(masked) is Unreadable:
            raise ValueError(masked.reason)
        shown: dict[str, Any] = masked if type(masked) is dict else dict.fromkeys(self.types, masked)
        unchanged = [name for name, value in shown.items() if repr(value) == repr(plain.get(name))]
        fields = load_json(exact_json.dumps(shown)) | {name: payload[0].get(name) for name in unchanged}
        return fields, ColumnType(fields={name: payload[1].of(name) for name in unchanged})

"""Reads values in Confluent's wire format as columns, with a projection for each schema in a batch. Needs numba."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from datetime import UTC
from functools import lru_cache
from typing import Any, cast

import numpy as np
import polars as pl
from msgspec import inspect as mi

from moldau.serialization.changes.payloads import CACHED_SCHEMAS
from moldau.serialization.errors import InvalidData
from moldau.serialization.schema_cache import CachedSchema
from moldau.serialization.schemas.avro.types import AvroType
from moldau.serialization.schemas.errors import SchemaError
from moldau.serialization.wire_format import prefix_size
from moldau.streams.columnar.binary_cells import Unusual
from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.projections.avro_projection import AvroProjection
from moldau.streams.columnar.projections.projection_protocol import Columns, Projection, interleaved
from moldau.streams.columnar.records import Numbers, RecordColumns, ValueSpans
from moldau.streams.dsl.values.field_types import FieldType

# A factory takes a writer's schema and Protobuf's message indexes. It returns a projection of the data after them.
ProjectionFactory = Callable[[CachedSchema, tuple[int, ...]], Projection | None]

_GROUP_RECORDS = 32  # Each schema has a fixed cost, so a batch may have only one for this many records.
_GROUPS_MAX = 32


class SchemaProjection:
    """Decodes values that start with a schema id. `schema_of` returns a value's schema, or raises InvalidData."""

    def __init__(self, schema_of: Callable[[bytes], CachedSchema], factory: ProjectionFactory) -> None:
        self._schema_of = schema_of
        self._factory = lru_cache(CACHED_SCHEMAS)(factory)

    def read(self, values: ValueSpans) -> Columns | None:
        """Return the needed fields as columns, or None if the caller has to decode the values in full."""
        parts = []
        for projection, indexes, payloads in self._groups(values):
            if projection is None or (columns := projection.read(payloads)) is None:
                return None
            parts.append((indexes, columns))
        return interleaved(parts) if parts else None

    def unusual(self, values: ValueSpans) -> list[int] | None:
        unusual: list[int] = []
        for projection, indexes, payloads in self._groups(values):
            own = None if projection is None else projection.unusual(payloads)
            unusual += (indexes if own is None else indexes[own]).tolist()
        return sorted(unusual)

    def _groups(self, values: ValueSpans) -> Iterator[tuple[Projection | None, Numbers, ValueSpans]]:
        """Group values by their prefix. Yield each group's projection, its indexes, and its data after the prefix."""
        starts_with = cast(Any, load_kernels("avro_kernels")).starts_with
        indexes = np.arange(len(values.sizes))
        for _ in range(min(-(-len(indexes) // _GROUP_RECORDS), _GROUPS_MAX)):
            first = values.data[values.begins[0] :][: values.sizes[0]]
            projection, size = self._projection_of(first.tobytes())
            is_same = np.empty(len(indexes), np.bool_)
            starts_with(*values, first[:size], is_same)
            if not size:
                is_same = values.sizes == 0
            payloads = ValueSpans(values.data, values.begins + size, values.sizes - size)
            if is_same.all():
                yield projection, indexes, payloads
                return
            yield projection, indexes[is_same], payloads.taken(np.flatnonzero(is_same))
            others = np.flatnonzero(~is_same)
            indexes = indexes[others]
            values = values.taken(others)
        yield None, indexes, values

    def _projection_of(self, value: bytes) -> tuple[Projection | None, int]:
        """Return the projection for a value, and the size of the prefix that selects it."""
        size = min(prefix_size(value), len(value))
        try:
            schema = self._schema_of(value)
            if schema.kind != "PROTOBUF":
                return self._factory(schema, ()), size
            from moldau.serialization.schemas.protobuf.codec import read_indexes

            indexes, indexes_size = read_indexes(value[size:])
            return self._factory(schema, tuple(indexes)), size + indexes_size
        except InvalidData:
            return None, size
        except SchemaError:
            return None, len(value)


def written_type(schema: CachedSchema, indexes: tuple[int, ...]) -> Any:
    """Return a value's Avro type or Protobuf descriptor. Return None if the message indexes are ambiguous."""
    parsed: Any = schema.parsed
    if schema.kind == "AVRO":
        return parsed.type
    messages = parsed.linked.paths.candidates(indexes)
    return messages[0] if len(messages) == 1 else None


def binary_projection(written: Any, struct: type, needed: Mapping[str, FieldType]) -> Projection | None:
    """Return a reader of a Struct's `needed` columns for a `written_type`, or None if they are not supported."""
    reader = mi.type_info(struct)
    if written is None or not isinstance(reader, mi.StructType) or not all(map(_is_scalar, needed.values())):
        return None
    try:
        if isinstance(written, AvroType):
            return AvroProjection(written, reader, needed)
        from moldau.streams.columnar.projections.protobuf_projection import ProtobufProjection

        return ProtobufProjection(written, reader, needed)
    except Unusual:
        return None


def _is_scalar(kind: FieldType) -> bool:
    return kind.has_column and kind is not FieldType.ANY and kind.family not in ("list", "struct", "map")


def to_structs(projection: Projection, struct: type, records: RecordColumns) -> list[Any] | None:
    """Build Structs from a projection of all their fields. Return None if the full decoder is needed."""
    values = records.all_spans()
    columns = projection.read(values) if values.sizes.min() >= 0 else None
    return None if columns is None else list(map(struct, *map(_python_values, columns.values())))


def _python_values(column: pl.Series) -> list[Any]:
    """Return a column's values as Python objects, with datetimes in the standard UTC time zone."""
    values = column.to_list()
    if column.dtype == pl.Datetime:
        return [time and time.replace(tzinfo=UTC) for time in values]
    return values

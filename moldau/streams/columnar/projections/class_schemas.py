"""Builds the column readers for a Python program's value class, in the formats of a schema registry."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import is_dataclass
from functools import cache, partial
from typing import TYPE_CHECKING, Any

import msgspec

from moldau.serialization.structs.connect_json import translator
from moldau.streams.columnar.kernel_loading import load_kernels
from moldau.streams.columnar.projections.projection import has_plain_decoding
from moldau.streams.columnar.projections.projection_protocol import Projection
from moldau.streams.columnar.projections.schema_projection import (
    SchemaProjection,
    binary_projection,
    to_structs,
    written_type,
)
from moldau.streams.columnar.projections.value_projection import projection_of
from moldau.streams.columnar.records import RecordColumns
from moldau.streams.columnar.struct_mirror import StructMirror
from moldau.streams.dsl.topology import Step
from moldau.streams.dsl.values.schema import FieldType, ValueType

if TYPE_CHECKING:
    from moldau.serialization.schema_cache import CachedSchema
    from moldau.serialization.structs.registry import StructRegistry

# A column returns values of these types unchanged.
_EXACT_TYPES = (FieldType.INT, FieldType.FLOAT, FieldType.BOOL, FieldType.STR, FieldType.BYTES, FieldType.DATETIME)


def class_projection(
    root: Step, needed: Sequence[str], registry: StructRegistry, schema_type: str
) -> Projection | None:
    """Return a reader of a source's needed columns, or None if whole values must be decoded."""
    if schema_type != "JSON":
        return _binary(root.value, needed, registry, schema_type)
    if registry.cache.settings.validate_json or projection_of(root) is None:
        return None
    struct = StructMirror(root.value.type, is_read=True).struct

    def factory(schema: CachedSchema, _indexes: tuple[int, ...]) -> Projection | None:
        return None if translator(schema.parsed, struct, writes=False) else projection_of(root)

    return SchemaProjection(partial(registry.schema_of, schema_type=schema_type), factory)


def struct_decoder(
    value: ValueType, registry: StructRegistry, schema_type: str
) -> Callable[[RecordColumns], list[Any] | None] | None:
    """Return a function that builds a batch's Structs from columns, or None if the type does not allow that."""
    names = tuple(value.schema)
    # Objects are built with positional arguments, so keyword-only fields are not supported.
    if schema_type == "JSON" or not value.is_struct or not names or names != value.type.__match_args__:
        return None
    if not all(kind in _EXACT_TYPES for kind in value.schema.values()):
        return None
    built = cache(partial(_binary, value, names, registry, schema_type))  # This loads Numba, so it waits for a batch.
    return lambda records: None if (projection := built()) is None else to_structs(projection, value.type, records)


def _binary(value: ValueType, needed: Sequence[str], registry: StructRegistry, schema_type: str) -> Projection | None:
    """Return a reader of the needed columns of Avro or Protobuf values."""
    if not (value.is_struct or is_dataclass(value.type)) or load_kernels("avro_kernels") is None:
        return None
    struct = value.type
    if not value.is_struct:
        struct = StructMirror(value.type, is_read=True).struct
        # The mirror of a class lacks the checks of that class.
        mirrored = [field.type for field in msgspec.structs.fields(struct)]
        if not has_plain_decoding(value) or mirrored != [field.type for field in value.fields]:
            return None
    kinds = {name: value.schema[name] for name in needed}
    return SchemaProjection(
        partial(registry.schema_of, schema_type=schema_type),
        lambda schema, indexes: binary_projection(written_type(schema, indexes), struct, kinds),
    )

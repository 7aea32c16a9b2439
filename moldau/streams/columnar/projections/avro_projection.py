"""Reads Avro values as columns, without a Python object per record. Needs numba.

The columns hold the same values as a full decode would give. If the kernels reject a batch, the caller decodes it in
full.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import cache, lru_cache
from typing import Any, cast

import numpy as np
import polars as pl
from msgspec import inspect as mi

from moldau.serialization.schemas.avro.types import AvroRecord, AvroType
from moldau.serialization.wire_format import BY_ID, ID_BYTES
from moldau.streams.columnar.binary import lines_of
from moldau.streams.columnar.binary_cells import Cells, Unusual
from moldau.streams.columnar.columns import DTYPES
from moldau.streams.columnar.projections.avro_plan import AvroPlan, Path, PathPlan
from moldau.streams.columnar.projections.projection_protocol import Columns, unusual_indexes
from moldau.streams.columnar.records import ValueSpans, load_kernels
from moldau.streams.dsl.values.field_types import FieldType

Paths = tuple[Path, ...]

_MAX_SCHEMAS = 256
_path_plan = lru_cache(_MAX_SCHEMAS)(PathPlan)
_DTYPES: dict[type, Any] = {
    mi.IntType: pl.Int64,
    mi.FloatType: pl.Float64,
    mi.BoolType: pl.Boolean,
    mi.StrType: pl.String,
    mi.BytesType: pl.Binary,
}


class AvroProjection:
    """Decodes the `needed` fields of one schema's values. Its constructor raises Unusual if that is not possible."""

    def __init__(self, writer: AvroType, reader: mi.StructType, needed: Mapping[str, FieldType]) -> None:
        if not isinstance(writer, AvroRecord) or (kernels := load_kernels("avro_kernels")) is None:
            raise Unusual
        plan = AvroPlan(writer, reader, {name: column for column, name in enumerate(needed)})
        self._needed = needed
        self._project: Callable[..., int] = kernels.project
        self._instructions = np.array(plan.instructions, np.int64)
        self._constants = np.array(plan.constants, np.uint8)

    def read(self, values: ValueSpans) -> Columns | None:
        """Return the needed fields as columns, or None if the caller has to decode the values in full."""
        cells = Cells.empty(len(self._needed), len(values.sizes))
        if self._project(*values, self._instructions, *cells) < len(values.sizes):
            return None
        try:
            return {
                name: cells.of(column).to_column(DTYPES[kind], values.data, self._constants).alias(name)
                for column, (name, kind) in enumerate(self._needed.items())
            }
        except Unusual:
            return None

    def unusual(self, values: ValueSpans) -> list[int] | None:
        cells = Cells.empty(len(self._needed), len(values.sizes))
        return unusual_indexes(values, lambda part: self._project(*part, self._instructions, *cells))


def avro_as_json(writer: AvroType, records: ValueSpans, opened: Paths, skipped: Paths) -> tuple[ValueSpans, Any]:
    """Convert Avro records to JSON. Also return a function that looks up a decoded value by path and record index.

    `writer` is the schema of the first non-empty record. `opened` and `skipped` are as in `PathPlan`. Raise
    ValueError if a record has another schema, if the kernel gives up, or if a number is not finite.
    """
    kernels = cast(Any, load_kernels("avro_kernels"))
    plan = _path_plan(writer, opened, skipped)
    # The kernel rejects empty and null records, so it reads the first non-empty record in their place.
    at = np.where(has_data := records.sizes > 0, np.arange(len(has_data)), has_data.argmax())
    data, begins, sizes = records.taken(at)
    has_schema = np.empty(len(at), np.bool_)
    kernels.starts_with(data, begins, sizes, data[begins[0] :][:ID_BYTES], has_schema)
    cells = Cells.empty(len(plan.kinds), len(at))
    if (
        len(plan.kinds) <= 1
        or not has_schema.all()
        or data[begins[0]] != BY_ID
        or kernels.project(data, begins + ID_BYTES, sizes - ID_BYTES, np.array(plan.instructions), *cells) < len(at)
        or not np.isfinite(cells.numbers[[cls is mi.FloatType for cls in plan.kinds.values()]].view("d")).all()
    ):
        raise ValueError("the records cannot be converted by column")
    kinds = enumerate(plan.kinds.items())
    columns = {path: cells.of(column).to_column(_DTYPES[kind], data) for column, (path, kind) in kinds}
    # Only scalar fields can be looked up. The paths in `opened` are Avro records, so they get no values.
    listed = cache(lambda path: columns[path].to_list() if path not in opened else [])
    texts = lines_of(pl.select(_json_value(columns, ()).struct.json_encode().cast(pl.Binary)).to_series())
    return texts._replace(sizes=texts.sizes * has_data), lambda path, index: listed(path)[index]


def _json_value(columns: dict[Path, pl.Series], path: Path) -> pl.Expr:
    """Return the value at a path, ready for the JSON encoder. A record becomes a struct, and bytes become Base64."""
    if fields := [_json_value(columns, inner).alias(inner[-1]) for inner in columns if inner and inner[:-1] == path]:
        return pl.when(columns[path]).then(pl.struct(fields))
    return pl.lit(columns[path].bin.encode("base64") if columns[path].dtype == pl.Binary else columns[path])

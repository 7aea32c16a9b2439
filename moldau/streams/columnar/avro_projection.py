"""Reads Avro values as columns, without a Python object per record. Needs numba.

The columns hold the same values as a full decode would give. If the kernels reject a batch, the caller decodes it in
full.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from datetime import UTC
from functools import cache, lru_cache, partial
from types import ModuleType
from typing import Any, cast

import numpy as np
import polars as pl
from msgspec import inspect as mi

from moldau.serialization.schemas.avro.types import AvroType
from moldau.serialization.structs import shapes
from moldau.streams.columnar.avro_plan import AvroPlans, Path, PathPlan, is_plain
from moldau.streams.columnar.binary import lines_of
from moldau.streams.columnar.records import RecordColumns, ValueSpans, arrow_column, load_kernels

Paths = tuple[Path, ...]
WriterTypes = Callable[[int], AvroType | None]  # looks up a schema id; returns None if the schema is not Avro

_COLUMN_TYPES = (mi.IntType, mi.FloatType, mi.BoolType, mi.StrType, mi.BytesType, mi.DateTimeType)
_MAX_SCHEMAS = 256  # The cache of compiled schemas is cleared when it would exceed this size.
_path_plan = lru_cache(_MAX_SCHEMAS)(PathPlan)


class AvroProjection:
    """Decodes selected fields of Avro values into columns. Create it with `avro_projection`."""

    def __init__(
        self, reader: mi.StructType, kinds: dict[str, type], writers: WriterTypes, kernels: ModuleType
    ) -> None:
        """Prepare to decode selected fields of Avro values into columns. `kinds` has each field's type."""
        self._reader = reader
        self._kinds = kinds
        self._writers = writers
        self._kernels = kernels
        self._reset()

    def read(self, records: RecordColumns) -> dict[str, pl.Series] | None:
        """Return the needed fields as columns, or None if the caller has to decode the values in full."""
        data, ends = records.packed()
        shape = (len(self._kinds), len(records))
        outputs = np.empty(shape, np.int64), np.empty(shape, np.int64), np.empty(shape, np.bool_)
        while (result := self._kernels.project(data, ends, *self._arrays, *outputs)) >= 0:
            if len(self._entries) == _MAX_SCHEMAS:
                self._reset()
                return None
            writer = self._writers(result)
            if writer is None:
                return None
            self._entries[result] = self._plans.add(writer)
            self._compile()
        if result == self._kernels.FAILED:
            return None
        fields, build = zip(self._kinds, *outputs, strict=True), partial(_column, self._kernels, self._constants)
        return {name: build(self._kinds[name], data, *parts).alias(name) for name, *parts in fields}

    def rows(self, records: RecordColumns) -> list[Any] | None:
        """Decode records into objects, or return None if the caller has to use the general Avro decoder.

        Use this only if the projection was created for all fields.
        """
        columns = self.read(records)
        return None if columns is None else list(map(self._reader.cls, *map(_values, columns.values())))

    def _reset(self) -> None:
        """Discard the Avro decoding plans of all writer schemas seen so far."""
        self._plans = AvroPlans(self._reader, {name: column for column, name in enumerate(self._kinds)})
        self._entries: dict[int, int] = {}
        self._compile()

    def _compile(self) -> None:
        """Convert the compiled instructions into the arrays that the kernel takes."""
        ids, entries = (np.asarray(list(numbers), np.int64) for numbers in (self._entries, self._entries.values()))
        self._arrays = ids, entries, np.asarray(self._plans.instructions, np.int64).reshape(-1, 5)
        self._constants = np.array(self._plans.constants, np.uint8)


def _column(kernels: Any, constants: Any, kind: type, data: Any, numbers: Any, lengths: Any, present: Any) -> pl.Series:
    """Build a polars column from the kernel's output arrays for one field."""
    import pyarrow as pa

    if kind in (mi.StrType, mi.BytesType):
        texts, ends = np.empty(int(lengths.sum()), np.uint8), np.zeros(len(numbers) + 1, np.int64)
        kernels.gather(data, constants, numbers, lengths, texts, ends)
        return arrow_column(pa.large_string() if kind is mi.StrType else pa.large_binary(), present, ends, texts)
    column = arrow_column(pa.float64() if kind is mi.FloatType else pa.int64(), present, numbers)
    if kind is mi.DateTimeType:
        return column.cast(pl.Datetime("us", "UTC"))
    return column.cast(pl.Boolean) if kind is mi.BoolType else column


def _values(column: pl.Series) -> list[Any]:
    """Return a column's values as Python objects, with datetimes in the standard UTC time zone."""
    values = column.to_list()
    if column.dtype == pl.Datetime:
        return [time and time.replace(tzinfo=UTC) for time in values]
    return values


def avro_projection(kind: Any, needed: Iterable[str] | None, writers: WriterTypes) -> AvroProjection | None:
    """Return a decoder for the `needed` fields of a type, or for all fields if `needed` is None.

    Return None if Numba is not installed or the fields cannot be read as columns.
    """
    reader = mi.type_info(kind)
    if not isinstance(reader, mi.StructType) or not is_plain(reader):
        return None
    kinds = {field.name: _column_type(field.type) for field in reader.fields}
    # Objects are built with positional arguments, so keyword-only fields are not supported.
    if needed is None and (not kinds or tuple(kinds) != kind.__match_args__):
        return None
    chosen = {name: kinds[name] for name in (kinds if needed is None else needed)}
    if not all(cls in _COLUMN_TYPES for cls in chosen.values()) or (kernels := load_kernels("avro_kernels")) is None:
        return None
    return AvroProjection(reader, chosen, writers, kernels)


def _column_type(info: mi.Type) -> type:
    """Return the msgspec type class of a field. Treat `X | None` as X, and return `object` for other unions."""
    others, _ = shapes.alternatives(info)
    return type(shapes.bare(others[0])) if len(others) == 1 else object


def avro_as_json(writer: AvroType, records: ValueSpans, opened: Paths, skipped: Paths) -> tuple[ValueSpans, Any]:
    """Convert Avro records to JSON. Also return a function that looks up a decoded value by path and record index.

    `writer` is the schema of the first non-empty record. `opened` and `skipped` are as in `PathPlan`. Raise
    ValueError if a record has another schema, if the kernel gives up, or if a number is not finite.
    """
    kernels, plan = cast(Any, load_kernels("avro_kernels")), _path_plan(writer, opened, skipped)
    # The kernel rejects empty and null records, so it reads the first non-empty record in their place.
    at = np.where(has_data := records.sizes > 0, np.arange(len(has_data)), has_data.argmax())
    data, ends = records._replace(sizes=records.sizes + 1).taken(at).concatenated()
    outputs = [np.zeros((len(plan.kinds), len(at)), dtype) for dtype in (np.int64, np.int64, np.bool_)]
    program = np.array([int.from_bytes(data[1:5].data)]), np.array([0]), np.array(plan.instructions)
    is_read = len(plan.kinds) > 1 and kernels.project(data, ends, *program, *outputs) == kernels.DONE
    if not is_read or not np.isfinite(outputs[0][[cls is mi.FloatType for cls in plan.kinds.values()]].view("d")).all():
        raise ValueError("the records cannot be converted by column")
    parts = zip(plan.kinds.items(), *outputs, strict=True)
    columns = {path: _column(kernels, data, kind, data, *arrays) for (path, kind), *arrays in parts}
    # Only scalar fields can be looked up. The paths in `opened` are Avro records, so they get no values.
    listed = cache(lambda path: columns[path].to_list() if path not in opened else [])
    texts = lines_of(pl.select(_json_value(columns, ()).struct.json_encode().cast(pl.Binary)).to_series())
    return texts._replace(sizes=texts.sizes * has_data), lambda path, index: listed(path)[index]


def _json_value(columns: dict[Path, pl.Series], path: Path) -> pl.Expr:
    """Return the value at a path, ready for the JSON encoder. A record becomes a struct, and bytes become Base64."""
    if fields := [_json_value(columns, inner).alias(inner[-1]) for inner in columns if inner and inner[:-1] == path]:
        return pl.when(columns[path]).then(pl.struct(fields))
    return pl.lit(columns[path].bin.encode("base64") if columns[path].dtype == pl.Binary else columns[path])

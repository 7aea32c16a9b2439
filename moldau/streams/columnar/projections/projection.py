"""Decodes only the JSON fields that expressions use, if no step needs whole values (projection pushdown).

The work is done by a compiled JSON parser, called the kernel. The columns hold the same values as a full decode would
give. If the kernel rejects a batch, the caller decodes it in full.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from datetime import datetime
from functools import partial
from types import ModuleType
from typing import Any

import msgspec
import numpy as np
import polars as pl

from moldau.streams.columnar.columns import DTYPES
from moldau.streams.columnar.computed_field import timestamp_fields
from moldau.streams.columnar.projections.projection_protocol import SEARCHED_RECORDS, Columns, unusual_indexes
from moldau.streams.columnar.records import ValueSpans, arrow_column
from moldau.streams.dsl.topology import JSON, FilterNode, InputNode, SourceNode, Step, fields_read_after
from moldau.streams.dsl.values.expressions import Expr, fields_of
from moldau.streams.dsl.values.field_annotations import without_none
from moldau.streams.dsl.values.field_types import RECORD_MARK
from moldau.streams.dsl.values.schema import FieldType, ValueType

MAX_FIELDS = 60  # The kernel tracks the fields that it has seen in one 64-bit mask.
# When the kernel rejects a batch, the next batches skip the kernel. This is the maximum number of such batches.
_LONGEST_PAUSE = 64

PARSED_CLASSES = (int, str, float, bool, datetime, Any)

NestedReader = Callable[[ValueSpans], Columns | None]


class JsonProjection:
    """Decodes selected fields of JSON objects into columns.

    With `checks_case`, a batch is rejected if a name differs from a field's name only in case. The float fields in
    `as_text` are returned as strings, with their original digits. The fields in `nested` must be JSON objects or
    arrays, and each has a function that reads or validates them. With `pauses`, some batches after a failure are not
    tried. With `is_closed`, unknown names are rejected. `time_notations` has the kernel's flags for datetime fields.
    """

    def __init__(
        self,
        value: ValueType,
        needed: Iterable[str],
        kernels: ModuleType,
        *,
        checks_case: bool = False,
        as_text: Collection[str] = (),
        nested: Mapping[str, NestedReader] | None = None,
        pauses: bool = True,
        is_closed: bool = False,
        time_notations: Mapping[str, int] | None = None,
    ) -> None:
        nested = nested or {}
        codes = (kernels.INTEGER, kernels.TEXT, kernels.FRACTION, kernels.LITERAL, kernels.TEXT, kernels.ANYTHING)
        kinds = dict(zip(PARSED_CLASSES, codes, strict=True)) | {dict: kernels.NESTED}
        fields = msgspec.structs.fields(value.type)
        self._kernels = kernels
        self._columns = {name: FieldType.STR if name in as_text else value.schema[name] for name in needed}
        names = [field.encode_name.encode() for field in fields]
        # Parse even unused datetime fields, to validate them.
        times = [name for name in value.schema if value.is_datetime(name)]
        stored = [*self._columns, *times, *nested, *(value.schema if is_closed else ())]
        places = {name: place for place, name in enumerate(dict.fromkeys(stored))}
        bits = [places[field.name] for field in fields] if is_closed else range(len(fields))  # see `IS_CLOSED`
        self._nested = [(name, places[name], read) for name, read in nested.items()]
        self._longest_pause = _LONGEST_PAUSE if pauses else 0
        self._width = len(places)
        self._times = {places[name]: (time_notations or {}).get(name, 0) for name in times}
        # If a field is missing, the compiled parser can only store null. So mark a field as required if its default is
        # not None. A batch that lacks such a field then falls back to a full decode.
        required = [field.required or (field.name in self._columns and field.default is not None) for field in fields]
        self._schema = (
            np.frombuffer(b"".join(names), np.uint8),
            np.cumsum([0, *map(len, names)]),
            kernels.name_patterns(names),
            np.asarray([kinds[without_none(field.type)] for field in fields], np.int64),
            np.asarray([places.get(field.name, -1) for field in fields], np.int64),
            sum(flag << bit for bit, flag in zip(bits, required, strict=True)),
            sum((without_none(field.type) != field.type) << bit for bit, field in zip(bits, fields, strict=True))
            | (kernels.CHECKS_CASE if checks_case else 0)
            | (kernels.IS_CLOSED if is_closed else 0),
        )
        self._pause = self._paused = 0

    def read(self, values: ValueSpans) -> dict[str, pl.Series] | None:
        """Return the needed fields as columns, or None if the caller has to decode the values in full.

        The values must not be null.
        """
        if (parsed := self._parse_unless_paused(values)) is None:
            return None
        column, inner = parsed
        return {name: column(name) for name in self._columns} | inner

    def parse(self, values: ValueSpans) -> Callable[[str], pl.Series] | None:
        """Parse values like `read`, but return a function that builds the column of one needed field."""
        parsed = self._parse_unless_paused(values)
        return None if parsed is None else parsed[0]

    def unusual(self, values: ValueSpans) -> list[int] | None:
        """Return the indexes of the values that the kernel rejects, or None if there are many."""
        arrays = self._arrays(SEARCHED_RECORDS)

        def usual_count(part: ValueSpans) -> int:
            result: int = self._kernels.project(*part, *self._schema, *arrays)
            return ~result if result < 0 else len(part.sizes)

        if unusual := unusual_indexes(values, usual_count):
            self._pause = self._paused = 0  # The caller tries again without them.
        return unusual

    def _parse_unless_paused(self, values: ValueSpans) -> tuple[Callable[[str], pl.Series], Columns] | None:
        if self._paused:  # back off after failures: trying every batch would cost more than it saves
            self._paused -= 1
            return None
        parsed = self._parse(values)
        self._pause = 0 if parsed is not None else min(2 * self._pause + 1, self._longest_pause)
        self._paused = self._pause
        return parsed

    def _arrays(self, records: int) -> tuple[Any, Any, Any]:
        shape = self._width, records
        return np.empty(shape, np.int64), np.empty(shape, np.int64), np.zeros(shape, np.bool_)

    def _parse(self, values: ValueSpans) -> tuple[Callable[[str], pl.Series], Columns] | None:
        """Run the kernel. Return a function that builds a column, and the nested columns, or None if parsing fails."""
        data = values.data
        arrays = self._arrays(len(values.sizes))
        escaped = self._kernels.project(*values, *self._schema, *arrays)
        if escaped < 0:
            return None
        for place, notations in self._times.items():
            if not self._kernels.instants(data, *(array[place] for array in arrays), notations):
                return None
        inner = {}
        for field, place, read in self._nested:
            begins, ends, present = (array[place] for array in arrays)
            if (columns := read(ValueSpans(data, begins[present], (ends - begins)[present]))) is None:
                return None
            for name, column in columns.items():
                inner[f"{field}.{name}"] = _spread(column, present).alias(f"{field}.{name}")
        return partial(self._column, data, arrays, escaped), inner

    def _column(self, data: Any, arrays: Iterable[Any], escaped: int, name: str) -> pl.Series:
        """Build a polars column from the compiled parser's output arrays for one field."""
        import pyarrow as pa

        kind = self._columns[name]
        place = list(self._columns).index(name)
        numbers, ends, present = (array[place] for array in arrays)
        if not present.all():  # Zero the entries of nulls, which the kernel leaves uninitialized.
            numbers *= present
            ends *= present
        if kind in (FieldType.STR, FieldType.FLOAT):
            texts, text_ends = ValueSpans(data, numbers, ends - numbers).concatenated()
            if escaped >> place & 1:
                self._kernels.gather(data, numbers, ends, texts, text_ends)
            column = arrow_column(pa.large_string(), present, text_ends, texts).alias(name)
        else:
            column = pl.Series(name, numbers if present.all() else arrow_column(pa.int64(), present, numbers))
        return column if kind in (FieldType.INT, FieldType.STR) else column.cast(DTYPES[kind])


def _spread(column: pl.Series, present: Any) -> pl.Series:
    """Put the values of a column where `present` is true, and nulls between them."""
    if len(column) == len(present):
        return column
    return pl.concat([column.clear(1), column]).gather(present.cumsum() * present)


def needed_fields(root: Step) -> list[str] | None:
    """Return the fields read by a source and its steps. Return None if whole values are needed."""
    assert isinstance(root.what, SourceNode)
    needed = _fields_before_processors(root) if passes_json(root) else fields_read_after(root)
    timestamp = root.what.timestamp
    schema = root.value.schema
    timed = timestamp_fields(timestamp)
    is_text = isinstance(timestamp, str) and schema.get(timestamp) is FieldType.STR
    if needed is None or (callable(timestamp) and not timed) or is_text:
        return None
    needed = [name for name in (*map(schema.plain_name, needed), *timed) if name and not name.startswith(RECORD_MARK)]
    is_known = all(name in schema or (name not in timed and _is_nested_field(schema, name)) for name in needed)
    return list(dict.fromkeys(needed)) if schema.is_open or is_known else None


def _is_nested_field(fields: Mapping[str, FieldType], name: str) -> bool:
    """Return whether a name such as "a.b" refers to a declared field of a nested class."""
    for part in name.split("."):
        if part not in fields:
            return False
        fields = dict(fields[part].fields)
    return True


def passes_json(root: Step) -> bool:
    """Return whether a source's JSON can be written to a repartition topic without being encoded again.

    This requires that only filters and groupings lie between the source and the user's processors.
    """
    is_json = isinstance(root.what, SourceNode) and root.what.format == JSON and not root.is_table
    if not is_json or not _is_flat(root.value) or _fields_before_processors(root) is None:
        return False
    # Rule out default factories, which could return a different value each time the JSON is decoded.
    return all(field.default_factory is msgspec.NODEFAULT for field in msgspec.structs.fields(root.value.type))


def _fields_before_processors(step: Step) -> list[str] | None:
    """Return the fields that are used by filters and group keys between `step` and the processors after it.

    Return None if any other kind of step follows.
    """
    names: list[str] = []
    for following in step.next:
        what = following.what
        if isinstance(what, InputNode) and what.receiver.decodes_source_json:
            names += (name for expr in what.by for name in fields_of(expr))
            continue
        later = _fields_before_processors(following)
        if later is None or not isinstance(what, FilterNode) or not isinstance(what.predicate, Expr):
            return None
        names += [*fields_of(what.predicate), *later]
    return names


def _is_flat(value: ValueType) -> bool:
    """Return whether the type is a Struct of simple fields that needs no validation beyond their types."""
    if not value.is_struct or not has_plain_decoding(value):
        return False
    return all(without_none(field.type) in PARSED_CLASSES for field in value.fields)


def has_plain_decoding(value: ValueType) -> bool:
    """Return whether a Struct or a dataclass is read from a JSON object, with no checks beyond its fields' types."""
    config = getattr(value.type, "__struct_config__", None)
    if config is not None and (config.tag or config.array_like or config.forbid_unknown_fields):
        return False
    return not getattr(value.type, "__post_init__", None) and 0 < len(value.fields) <= MAX_FIELDS

"""Reads Protobuf messages as columns, without a Python object per record. Needs numba.

The kernel extracts raw fields. This module gives them the meaning that the full decoder gives them: it fills in
defaults, converts well-known types, and checks the fields against the reader's class.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple, cast

import msgspec
import numpy as np
import polars as pl
from google.protobuf.descriptor import FieldDescriptor as Field
from msgspec import inspect as mi

from moldau.serialization.schemas.protobuf.parser import is_map, is_repeated, item_field
from moldau.serialization.schemas.protobuf.typed import WRAPPERS, has_python_class
from moldau.serialization.structs import shapes
from moldau.streams.columnar.binary import Flags
from moldau.streams.columnar.binary_cells import Cells, Unusual
from moldau.streams.columnar.columns import DTYPES
from moldau.streams.columnar.decompression import Octets
from moldau.streams.columnar.kernels import protobuf_kernels
from moldau.streams.columnar.projections.avro_plan import is_plain
from moldau.streams.columnar.projections.projection_protocol import Columns, unusual_indexes
from moldau.streams.columnar.projections.protobuf_plan import DATE, DECIMAL, MAX_DEPTH, TIMESTAMP, Path, ProtobufPlan
from moldau.streams.columnar.projections.text_columns import from_text
from moldau.streams.columnar.records import Numbers, ValueSpans
from moldau.streams.dsl.values.field_types import FieldType, field_type

_INTEGERS: dict[int, type[np.integer[Any]]] = {
    Field.CPPTYPE_INT32: np.int32,
    Field.CPPTYPE_UINT32: np.uint32,
    Field.CPPTYPE_INT64: np.int64,
    Field.CPPTYPE_UINT64: np.int64,
}
_SCALARS: dict[int, mi.Type] = {
    Field.TYPE_BOOL: mi.BoolType(),
    Field.TYPE_FLOAT: mi.FloatType(),
    Field.TYPE_DOUBLE: mi.FloatType(),
    Field.TYPE_STRING: mi.StrType(),
    Field.TYPE_BYTES: mi.BytesType(),
}
_WELL_KNOWN = {TIMESTAMP: (mi.DateTimeType(), mi.IntType()), DATE: (mi.DateType(),), DECIMAL: (mi.DecimalType(),)}
_FROM_TEXT = (mi.DecimalType(), mi.DateType(), mi.UUIDType())
_CONSTANTS = {mi.IntType: int, mi.FloatType: float, mi.BoolType: bool, mi.StrType: str, mi.BytesType: bytes}


class _Member(NamedTuple):
    """A field of the reader's class. `field` is its descriptor, or None if the message at `outer` lacks it."""

    column: str
    kind: FieldType
    declared: shapes.StructMember
    outer: Path
    field: Any


class ProtobufProjection:
    """Decodes the `needed` fields of one message type. Its constructor raises Unusual if that is not possible."""

    def __init__(self, message: Any, reader: mi.StructType, needed: Mapping[str, FieldType]) -> None:
        self._needed = needed
        self._members: list[_Member] = []
        self._stored: set[Path] = set()
        self._oneofs: list[list[Path]] = []
        self._add_class(message, reader, outer=(), prefix="")
        self._plan = ProtobufPlan(message, self._stored)
        self._rules = np.array(self._plan.rules, np.int64)
        _expect(self._stored <= self._plan.slots.keys())
        _expect(needed.keys() <= {member.column for member in self._members})

    def _add_class(self, message: Any, reader: mi.StructType, outer: Path, prefix: str) -> None:
        """Match the fields of a class with those of the message at `outer`."""
        _expect(is_plain(reader) and not has_python_class(message) and len(outer) < MAX_DEPTH)
        for oneof in message.oneofs:
            if len(oneof.fields) > 1:
                self._oneofs.append([(*outer, field) for field in oneof.fields])
                self._stored.update(self._oneofs[-1])
        for declared, annotated in zip(shapes.members(reader), msgspec.structs.fields(reader.cls), strict=True):
            column = prefix + declared.attribute
            field = message.fields_by_name.get(declared.name)
            kind = self._needed.get(column) or field_type(annotated.type)
            if column in self._needed or self._needs_inner(column) or not _always_fits(field, declared, 0):
                self._add_member(_Member(column, kind, declared, outer, field))

    def _needs_inner(self, column: str) -> bool:
        return any(name.startswith(f"{column}.") for name in self._needed)

    def _add_member(self, member: _Member) -> None:
        """Plan to read or check one field of the class."""
        field = member.field
        wanted = shapes.single_type(member.declared.type)
        _expect(field is None or not is_repeated(field))
        self._members.append(member)
        if field is None:
            return
        path = (*member.outer, field)
        self._stored.add(path)
        if field.message_type is not None and isinstance(wanted, mi.StructType):
            self._add_class(field.message_type, wanted, path, f"{member.column}.")
            return
        is_text = field.type == Field.TYPE_STRING and wanted in _FROM_TEXT
        is_symbol = field.type in (Field.TYPE_STRING, Field.TYPE_ENUM) and _is_symbol(wanted)
        _expect(is_text or is_symbol or _item_fits(field, wanted, 0))
        if field.message_type is not None:
            self._stored.update((*path, inner) for inner in field.message_type.fields)

    def read(self, values: ValueSpans) -> Columns | None:
        """Return the needed fields as columns, or None if the caller has to decode the values in full."""
        cells = Cells.empty(len(self._plan.slots), len(values.sizes))
        if protobuf_kernels.project(*values, self._rules, *cells) < len(values.sizes):
            return None
        fields = _RawFields(values.data, cells, self._plan.slots)
        try:
            self._validate(fields)
            columns = {member.column: self._column(member, fields) for member in self._members}
        except Unusual:
            return None
        return {name: cast(pl.Series, columns[name]).alias(name) for name in self._needed}

    def unusual(self, values: ValueSpans) -> list[int] | None:
        def usual_count(part: ValueSpans) -> int:
            return protobuf_kernels.project(*part, self._rules, *Cells.empty(len(self._plan.slots), len(part.sizes)))

        return unusual_indexes(values, usual_count)

    def _validate(self, fields: _RawFields) -> None:
        """Check the rules of the schema that span several fields."""
        for paths in self._oneofs:
            _expect(np.sum([fields.present(path) for path in paths], axis=0) <= 1)
        for path in self._plan.required:
            _expect(fields.present(path) == fields.present(path[:-1]))
            if path[-1].enum_type is not None:  # An unknown number counts as a missing field.
                fields.column(path, FieldType.STR, fields.present(path))
        for path in self._plan.dates:
            fields.days(path)

    def _column(self, member: _Member, fields: _RawFields) -> pl.Series | None:
        """Check one field of the class in all records. Return its column, or None if that is not needed."""
        declared = member.declared
        field = member.field
        wanted = shapes.single_type(declared.type)
        is_nullable = shapes.alternatives(declared.type)[1]
        is_needed = member.column in self._needed
        has_outer = fields.present(member.outer)
        column = None
        if field is None:
            is_set = np.zeros_like(has_outer)
            column = pl.Series(dtype=DTYPES[member.kind]).clear(len(is_set)) if is_needed else None
            is_null = is_nullable and declared.required
        else:
            path = (*member.outer, field)
            is_set = fields.present(path) if field.has_presence else has_outer
            _expect(not field.has_default_value or is_set == has_outer)
            if is_needed or not (isinstance(wanted, mi.StructType) or _item_fits(field, wanted, 0)):
                column = fields.column(path, member.kind, is_set)
                _expect(not (choices := shapes.choices(wanted)) or column.is_in(choices).all())
            is_null = is_nullable
        if is_null or not (is_default := has_outer & ~is_set).any():
            return column
        _expect(not declared.required and not self._needs_inner(member.column))
        if column is None or not is_needed or declared.default is None:
            return column
        default = declared.default
        _expect(type(default) is _CONSTANTS.get(type(wanted)) and (type(default) is not int or abs(default) < 1 << 63))
        return column.zip_with(pl.Series(~is_default), pl.Series([default], dtype=column.dtype))


class _RawFields(NamedTuple):
    """The kernel's output for one batch."""

    data: Octets
    cells: Cells
    slots: Mapping[Path, int]

    def present(self, path: Path) -> Flags:
        return self.cells.of(self.slots[path]).present if path else np.ones(self.cells.present.shape[1], np.bool_)

    def _inner(self, path: Path, name: str) -> Numbers:
        """Return a field of the well-known message at `path`."""
        return self.cells.of(self.slots[(*path, path[-1].message_type.fields_by_name[name])]).numbers

    def days(self, path: Path) -> Numbers:
        """Return the dates at `path` as days since 1970."""
        year, month, day = (self._inner(path, name) for name in ("year", "month", "day"))
        months = ((year - 1970) * 12 + month - 1).astype("M8[M]")
        days = months.astype("M8[D]") + (day - 1).astype("m8[D]")
        _expect(((year * month * day > 0) & (days.astype("M8[M]") == months)) == self.present(path))
        return np.where(self.present(path), days.view(np.int64), 0)

    def column(self, path: Path, kind: FieldType, is_set: Flags) -> pl.Series:
        """Convert the field at `path` to a column, which is null where `is_set` is false."""
        field = path[-1]
        message = field.message_type.full_name if field.message_type else ""
        numbers, lengths, _ = self.cells.of(self.slots[path])
        if message in WRAPPERS:
            return self.column((*path, field.message_type.fields_by_name["value"]), kind, is_set)
        if field.enum_type is not None:
            return _symbols(field.enum_type, Cells(numbers, lengths, is_set).to_column(pl.Int64, self.data))
        if field.type == Field.TYPE_STRING and kind.family in ("decimal", "date", "uuid"):
            if (parsed := from_text(self.column(path, FieldType.STR, is_set), kind)) is None:
                raise Unusual
            return parsed
        if message == TIMESTAMP:
            per_second = 1000 if kind is FieldType.INT else 1_000_000
            fraction, rest = np.divmod(self._inner(path, "nanos"), 10**9 // per_second)
            _expect(kind is not FieldType.INT or rest == 0)  # Python programs drop the rest, but SQL rejects it.
            numbers = self._inner(path, "seconds") * per_second + fraction
        elif message == DATE:
            numbers = self.days(path)
        elif message == DECIMAL:
            numbers = self._inner(path, "value")
            lengths = self._inner(path, "scale")
        elif field.type == Field.TYPE_FLOAT:
            with np.errstate(invalid="ignore"):  # NumPy would warn of a signalling NaN.
                numbers = numbers.astype(np.uint32).view(np.float32).astype(np.float64).view(np.int64)
        elif field.cpp_type in _INTEGERS:
            numbers = _integers(field, numbers)
            numbers = numbers.astype(np.float64).view(np.int64) if kind is FieldType.FLOAT else numbers
        return Cells(numbers, lengths, is_set).to_column(DTYPES[kind], self.data)


def _expect(condition: Any) -> None:
    """Raise Unusual unless a condition holds. It may be an array with a flag for each record."""
    if condition is not True and not np.all(condition):
        raise Unusual


def _integers(field: Any, bits: Numbers) -> Numbers:
    _expect(field.cpp_type != Field.CPPTYPE_UINT64 or bits >= 0)
    if field.type in (Field.TYPE_SINT32, Field.TYPE_SINT64):
        magnitude_bits = 31 if field.type == Field.TYPE_SINT32 else 63
        return (bits >> 1 & (1 << magnitude_bits) - 1) ^ -(bits & 1)
    return bits.astype(_INTEGERS[field.cpp_type], copy=False).astype(np.int64, copy=False)


def _symbols(enum: Any, numbers: pl.Series) -> pl.Series:
    """Return the names of an enum's numbers. If several names have the same number, use the first."""
    names = {value.number: value.name for value in reversed(enum.values)}
    symbols = numbers.replace_strict(names, default=None, return_dtype=pl.String)
    _expect(symbols.null_count() == numbers.null_count())
    return symbols


def _is_symbol(wanted: mi.Type) -> bool:
    return wanted == mi.StrType() or set(map(type, shapes.choices(wanted))) == {str}


def _always_fits(field: Any, member: shapes.StructMember, depth: int) -> bool:
    """Return whether a field of a class accepts every valid state of a message's field. None is an absent field."""
    wanted = shapes.single_type(member.type)
    may_be_unset = not member.required or shapes.alternatives(member.type)[1]
    if field is None:
        return may_be_unset
    if not is_repeated(field):
        return (may_be_unset or not field.has_presence) and _item_fits(field, wanted, depth)
    if is_map(field):
        if not isinstance(wanted, mi.DictType) or not _item_fits(field.message_type.fields[0], wanted.key_type, depth):
            return False
        item = wanted.value_type
    elif isinstance(wanted, mi.ListType | mi.VarTupleType):
        item = wanted.item_type
    else:
        return False
    has_limits = wanted.min_length is not None or wanted.max_length is not None
    return not has_limits and _item_fits(item_field(field), shapes.single_type(item), depth)


def _item_fits(field: Any, wanted: mi.Type, depth: int) -> bool:
    """Return whether a type accepts every valid single value of a field."""
    if (message := field.message_type) is None:
        is_integer = field.cpp_type in _INTEGERS
        return wanted in (mi.IntType(), mi.FloatType()) if is_integer else wanted == _SCALARS.get(field.type)
    if message.full_name in WRAPPERS:
        return _item_fits(message.fields_by_name["value"], wanted, depth)
    if has_python_class(message):
        return wanted in _WELL_KNOWN.get(message.full_name, ())
    if not isinstance(wanted, mi.StructType) or not is_plain(wanted) or depth == MAX_DEPTH:
        return False
    members = shapes.members(wanted)
    return all(_always_fits(message.fields_by_name.get(member.name), member, depth + 1) for member in members)

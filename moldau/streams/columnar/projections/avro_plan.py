"""Compiles a writer's Avro schema and a reader's type into the instructions of `avro_kernels`.

The instructions accept a value only if the full decoder would, and they produce the same fields. Anything that they
cannot check compiles to GIVE_UP, which makes the caller use the full decoder.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Container, Mapping
from enum import IntEnum
from functools import partial

import msgspec
from msgspec import inspect as mi

from moldau.serialization.schemas.avro.types import (
    AvroArray,
    AvroEnum,
    AvroFixed,
    AvroMap,
    AvroRecord,
    AvroType,
    AvroUnion,
)
from moldau.serialization.structs import shapes
from moldau.streams.columnar.projections.projection_protocol import inner_columns

Path = tuple[str, ...]


class AvroOp(IntEnum):
    """The operations of the Avro kernel. An instruction is the tuple (operation, column, a, b, c).

    Column -1 means that the value is validated but not stored. Do not renumber the operations: cached kernels contain
    these numbers, and are recompiled only when their own file changes.
    """

    END = 0
    GIVE_UP = 1
    JUMP = 2  # to instruction `a`
    BRANCH = 3  # read an index below `a`, and skip that many instructions
    ITEM = 4  # continue if the array or map at depth `a` has another item, else jump to `b`
    INTEGER = 5  # read an integer in [a, b]; divide it by `c`, or multiply it by `-c` if `c` is negative
    INTEGER_AS_REAL = 6  # read an integer in [a, b] as a float
    REAL = 7  # read a float of `a` bytes
    BOOLEAN = 8
    TEXT = 9
    UUID = 10  # a text in the canonical form
    BYTES = 11  # read between `a` and `b` bytes
    FIXED = 12  # read exactly `a` bytes
    NULL = 13
    CONSTANT = 14  # the number `a`, or a string of `b` bytes at index `-1 - a` of the constants
    DECIMAL = 15  # turn the bytes that were just stored into the digits of a decimal with the scale `a`


MAX_DEPTH = 16
_MAX_INSTRUCTIONS = 10_000  # The limit per schema. It is needed because named types are expanded at each use.
_NO_COLUMN = -1
_RANGES = {"int": (-(1 << 31), (1 << 31) - 1), "long": (-(1 << 63), (1 << 63) - 1)}
_TICKS_PER_MS = {"millis": 1, "micros": 1000, "nanos": 1_000_000}
_DAY_MS = 86_400_000
_FIRST_DAY, _LAST_DAY = -719_162, 2_932_896  # the range of Python's dates, in days since 1970
_DECIMAL_BYTES = 16
_DECIMAL_SCALE = 38
_UNCONSTRAINED = (
    mi.BoolType(),
    mi.IntType(),
    mi.FloatType(),
    mi.StrType(),
    mi.BytesType(),
    mi.DateTimeType(),
    mi.DateType(),
    mi.TimeType(),
    mi.UUIDType(),
    mi.DecimalType(),
)


class AvroPlan:
    """Compiles a writer's schema into instructions. `columns` maps the needed fields, such as "a.b", to columns."""

    def __init__(self, writer: AvroRecord, reader: mi.StructType, columns: Mapping[str, int]) -> None:
        self.instructions: list[list[int]] = []
        self.constants = bytearray()
        self._record(writer, reader, columns, 0)
        self._emit(AvroOp.END)

    def _emit(self, op: AvroOp, column: int = _NO_COLUMN, a: int = 0, b: int = 0, c: int = 1) -> list[int]:
        self.instructions.append([op, column, a, b, c])
        return self.instructions[-1]

    def _value(
        self, writer: AvroType, reader: mi.Type | None, column: int, depth: int, inner: Mapping[str, int] | None = None
    ) -> None:
        """Emit the instructions to decode one Avro value into the reader's type.

        If `reader` is None, the value is skipped. `inner` has the columns of a record's fields.
        """
        others, nullable = ([], True) if reader is None else shapes.alternatives(reader)
        wanted = shapes.bare(others[0]) if others else None
        if depth >= MAX_DEPTH or len(self.instructions) > _MAX_INSTRUCTIONS:
            self._emit(AvroOp.GIVE_UP)
        elif isinstance(writer, AvroUnion):
            self._branches([partial(self._value, branch, reader, column, depth, inner) for branch in writer.branches])
        elif writer.kind == "null":
            self._emit(AvroOp.NULL if nullable else AvroOp.GIVE_UP, column)
        elif reader is not None and len(others) != 1:
            self._emit(AvroOp.GIVE_UP)
        elif isinstance(writer, AvroRecord) and (wanted is None or isinstance(wanted, mi.StructType)):
            self._record(writer, wanted, inner or {}, depth + 1)
        elif isinstance(writer, AvroEnum):
            self._branches([partial(self._symbol, symbol, wanted, column) for symbol in writer.symbols])
        elif isinstance(writer, AvroArray | AvroMap):
            self._items(writer, wanted, depth)
        elif wanted is None or wanted in _UNCONSTRAINED:
            op, *arguments = _scalar(writer, None if wanted is None else type(wanted))
            self._emit(AvroOp(op), column, *arguments)
            if isinstance(wanted, mi.DecimalType) and column != _NO_COLUMN and op != AvroOp.GIVE_UP:
                self._emit(AvroOp.DECIMAL, column, writer.properties.get("scale", 0))
        else:
            self._emit(AvroOp.GIVE_UP)

    def _record(self, writer: AvroRecord, reader: mi.StructType | None, columns: Mapping[str, int], depth: int) -> None:
        """Emit the instructions to read an Avro record. They also fill in fields missing from the writer's schema."""
        if reader is not None and not is_plain(reader):
            self._emit(AvroOp.GIVE_UP)
            return
        wanted = {} if reader is None else {member.name: member for member in shapes.members(reader)}
        for field in writer.fields:
            member = wanted.pop(field.name, None)
            if member is None:
                self._value(field.type, None, _NO_COLUMN, depth)
            else:
                column = columns.get(member.attribute, _NO_COLUMN)
                self._value(field.type, member.type, column, depth, inner_columns(columns, member.attribute))
        for member in wanted.values():
            if inner_columns(columns, member.attribute) and not member.required and member.default is not None:
                self._emit(AvroOp.GIVE_UP)
            self._default(member, columns.get(member.attribute, _NO_COLUMN))

    def _default(self, member: shapes.StructMember, column: int) -> None:
        """Emit the instruction for a field's default. The field is missing from the writer's schema."""
        others, nullable = shapes.alternatives(member.type)
        value = member.default
        if member.required:
            value = None if nullable else msgspec.NODEFAULT
        kind = (type(value), type(shapes.bare(others[0])) if others else None)
        if value is msgspec.NODEFAULT:
            self._emit(AvroOp.GIVE_UP)
        elif value is None or column == _NO_COLUMN:
            self._emit(AvroOp.NULL, column)
        elif kind in ((str, mi.StrType), (bytes, mi.BytesType)):
            self._constant(value.encode() if isinstance(value, str) else value, column)
        elif kind == (float, mi.FloatType):
            self._emit(AvroOp.CONSTANT, column, *struct.unpack("q", struct.pack("d", value)))
        elif kind in ((int, mi.IntType), (bool, mi.BoolType)) and value.bit_length() < 64:
            self._emit(AvroOp.CONSTANT, column, int(value))
        else:
            self._emit(AvroOp.GIVE_UP)

    def _constant(self, text: bytes, column: int) -> None:
        """Emit an instruction that stores the constant string `text` in a column."""
        self._emit(AvroOp.CONSTANT, column, -1 - len(self.constants), len(text))
        self.constants += text

    def _symbol(self, symbol: str, wanted: mi.Type | None, column: int) -> None:
        """Emit the instruction to store an enum symbol as a string.

        If the reader's type does not allow the symbol, emit the instruction GIVE_UP.
        """
        if wanted == mi.StrType() or (wanted is not None and symbol in shapes.choices(wanted)):
            self._constant(symbol.encode(), column)
        elif wanted is not None:
            self._emit(AvroOp.GIVE_UP)

    def _branches(self, branches: list[Callable[[], None]]) -> None:
        """Emit a jump table for a union or enum. Each function in `branches` emits the code of one branch."""
        self._emit(AvroOp.BRANCH, a=len(branches))
        starts, ends = [self._emit(AvroOp.JUMP) for _ in branches], []
        for start, emit in zip(starts, branches, strict=True):
            start[2] = len(self.instructions)
            emit()
            ends.append(self._emit(AvroOp.JUMP))
        for end in ends:
            end[2] = len(self.instructions)

    def _items(self, writer: AvroArray | AvroMap, wanted: mi.Type | None, depth: int) -> None:
        """Emit a loop that validates the items of an array or map without storing them."""
        inner: mi.Type | None = None
        if isinstance(writer, AvroArray) and isinstance(wanted, mi.ListType | mi.VarTupleType):
            inner = wanted.item_type
        elif isinstance(writer, AvroMap) and isinstance(wanted, mi.DictType) and wanted.key_type == mi.StrType():
            inner = wanted.value_type
        limits = getattr(wanted, "min_length", None), getattr(wanted, "max_length", None)
        if wanted is not None and (inner is None or limits != (None, None)):
            self._emit(AvroOp.GIVE_UP)
            return
        start = len(self.instructions)
        item = self._emit(AvroOp.ITEM, a=depth)
        if isinstance(writer, AvroMap):
            self._emit(AvroOp.TEXT)
        self._value(writer.items if isinstance(writer, AvroArray) else writer.values, inner, _NO_COLUMN, depth + 1)
        self._emit(AvroOp.JUMP, a=start)
        item[3] = len(self.instructions)


class PathPlan(AvroPlan):
    """Compiles instructions that decode an Avro schema into columns, without a target Python type.

    `kinds` maps each column's field path to its type.

    `opened` lists the paths of the records to expand. Such a record gets a column for each field, and a boolean column
    that is null where the record is null. `skipped` lists the paths of values that are validated but not stored. The
    compiled decoder gives up if it meets any other complex value.
    """

    def __init__(self, writer: AvroType, opened: Container[Path], skipped: Container[Path]) -> None:
        self.instructions = []
        self.kinds: dict[Path, type] = {}

        def add(part: AvroType, path: Path) -> None:
            if path in skipped or part.kind == "null":
                self._value(part, None, _NO_COLUMN, 0)
            elif isinstance(part, AvroUnion) and sum(branch.kind != "null" for branch in part.branches) == 1:
                self._branches([partial(add, branch, path) for branch in part.branches])
            elif isinstance(part, AvroRecord) and path in opened:
                self._emit(AvroOp.CONSTANT, len(self.kinds), 1)
                self.kinds[path] = mi.BoolType
                for field in part.fields:
                    add(field.type, (*path, field.name))
            else:
                # Complex types are not supported here. Passing MAX_DEPTH for them makes `_value` emit the instruction
                # GIVE_UP.
                self._value(part, None, len(self.kinds), 0 if type(part) in (AvroType, AvroFixed) else MAX_DEPTH)
                self.kinds[path] = next(iter(_readings(part)))

        add(writer, ())
        self._emit(AvroOp.END)


def is_plain(reader: mi.StructType) -> bool:
    """Return whether decoding a struct validates nothing but the types of its fields."""
    checks = reader.tag_field, reader.array_like, reader.forbid_unknown_fields, hasattr(reader.cls, "__post_init__")
    return not any(checks)


def _scalar(writer: AvroType, wanted: type | None) -> tuple[int, ...]:
    """Return the operation and arguments that read a scalar as the type `wanted`.

    If `wanted` is None, the operation skips the scalar.
    """
    if wanted is None:
        return next(iter(_readings(writer).values()))
    logical = writer.logical
    return (_readings(writer) if logical is None else _logical_readings(writer, logical)).get(wanted, (AvroOp.GIVE_UP,))


def _readings(writer: AvroType) -> dict[type, tuple[int, ...]]:
    """Return the instructions for reading an Avro scalar, by target type. Logical types are ignored."""
    if isinstance(writer, AvroFixed):
        return {mi.BytesType: (AvroOp.FIXED, writer.size)}
    match writer.kind:
        case "int" | "long":
            bounds = _RANGES[writer.kind]
            return {mi.IntType: (AvroOp.INTEGER, *bounds), mi.FloatType: (AvroOp.INTEGER_AS_REAL, *bounds)}
        case "float" | "double":
            return {mi.FloatType: (AvroOp.REAL, 4 if writer.kind == "float" else 8)}
        case "boolean":
            return {mi.BoolType: (AvroOp.BOOLEAN,)}
        case "string":
            return {mi.StrType: (AvroOp.TEXT,), mi.BytesType: (AvroOp.TEXT,)}
    return {mi.BytesType: (AvroOp.BYTES, 0, _RANGES["int"][1]), mi.StrType: (AvroOp.TEXT,)}


def _logical_readings(writer: AvroType, logical: str) -> dict[type, tuple[int, ...]]:
    """Return the instructions for reading a scalar of this logical type, by target type."""
    family, _, unit = logical.rpartition("-")
    ticks = _TICKS_PER_MS.get(unit, 1)
    if family == "timestamp":
        least, most = _RANGES["long"]
        bounds = max(_FIRST_DAY * _DAY_MS * ticks, least), min((_LAST_DAY + 1) * _DAY_MS * ticks - 1, most)
        # A datetime column holds microseconds. An int column holds milliseconds.
        return {
            mi.IntType: (AvroOp.INTEGER, *bounds, ticks),
            mi.DateTimeType: (AvroOp.INTEGER, *bounds, ticks // 1000 or -1000),
        }
    if family == "time":
        return {mi.TimeType: (AvroOp.INTEGER, 0, _DAY_MS * ticks - 1)}
    if logical == "date":
        return {mi.DateType: (AvroOp.INTEGER, _FIRST_DAY, _LAST_DAY)}
    if logical == "uuid" and writer.kind == "string":
        return {mi.UUIDType: (AvroOp.UUID,), mi.StrType: (AvroOp.UUID,)}
    if writer.properties.get("scale", 0) not in range(_DECIMAL_SCALE + 1):
        return {}
    if logical == "decimal" and not isinstance(writer, AvroFixed):
        return {mi.DecimalType: (AvroOp.BYTES, 1, _DECIMAL_BYTES)}
    if logical == "decimal" and isinstance(writer, AvroFixed) and 0 < writer.size <= _DECIMAL_BYTES:
        return {mi.DecimalType: (AvroOp.FIXED, writer.size)}
    return {}

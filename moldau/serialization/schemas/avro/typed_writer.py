"""Writes Python values in Avro's binary encoding.

It reuses the codec for JSON values, and changes how scalars and unions are written.
"""

from __future__ import annotations

import math
from functools import partial
from typing import Any, Final

from moldau.serialization.schemas.avro import typed_values
from moldau.serialization.schemas.avro.codec import (
    WRITERS,
    AvroCodec,
    AvroValueMismatch,
    ValueWriter,
    write_converted,
    write_fixed,
    write_long,
)
from moldau.serialization.schemas.avro.types import AvroArray, AvroFixed, AvroRecord, AvroType, AvroUnion
from moldau.serialization.schemas.errors import excerpt
from moldau.serialization.schemas.values import UnionValue, check_real

# For each Python type, the union branches that are tried first.
_NATURAL: Final[dict[type, tuple[str, ...]]] = {
    int: ("int", "long"),
    float: ("double",),
    str: ("string", "enum"),
    bytes: ("bytes", "fixed"),
}


class TypedAvroWriter(AvroCodec):
    """Encodes Python values as Avro. The inherited `decode` still returns JSON values."""

    def _make_writer(self, type_: AvroType) -> ValueWriter:
        if isinstance(type_, AvroArray):
            return write_converted(super()._make_writer(type_), _as_list)
        if type_.kind not in WRITERS and not isinstance(type_, AvroFixed):
            return super()._make_writer(type_)
        plain = write_fixed(type_) if isinstance(type_, AvroFixed) else WRITERS[type_.kind]
        if typed_values.family(type_):
            return write_converted(plain, typed_values.converters(type_).store)
        if type_.kind in ("float", "double"):
            return write_converted(plain, partial(_as_real, 64 if type_.kind == "double" else 32))
        return write_converted(plain, _as_bytes) if type_.kind in ("bytes", "fixed") else plain

    def _union_writer(self, union: AvroUnion) -> ValueWriter:
        """Build the encoder of a union. It tries the most likely branch first, and uses the first branch that fits."""
        branches = [(index, branch, self._writer(branch)) for index, branch in enumerate(union.branches)]
        by_label = {entry[1].label: [entry] for entry in branches}
        nulls = by_label.get("null", [])
        others = [entry for entry in branches if entry[1].kind != "null"]
        by_type = {
            kind: sorted(others, key=lambda entry: entry[1].kind not in natural or bool(entry[1].logical))
            for kind, natural in _NATURAL.items()
        }
        by_type[type(None)] = nulls
        wanted = excerpt(" or ".join(by_label), 300)

        def write(value: Any, out: bytearray) -> None:
            """Encode a value as the first branch of an Avro union that fits it."""
            if value is None and nulls:  # Fast path: in a record with many fields, most are usually null.
                return write_long(nulls[0][0], out)
            if type(value) is UnionValue:
                candidates = by_label.get(value.branch, [])
                value = value.value
            elif len(others) > 1 and isinstance(value, dict):
                candidates = sorted(others, key=lambda entry: _distance(entry[1], value))
            else:
                candidates = by_type.get(type(value), others)
            start = len(out)
            for index, _, writer in candidates:
                write_long(index, out)
                try:
                    return writer(value, out)
                except AvroValueMismatch:
                    if len(candidates) == 1:
                        raise
                    del out[start:]
            raise AvroValueMismatch(wanted, value)

        return write


def _distance(branch: AvroType, value: dict[str, Any]) -> float:
    """Return how many names differ between a record's fields and a dict's keys.

    Return infinity for other types, so that a union tries the closest record first, and a map after all records.
    """
    if not isinstance(branch, AvroRecord):
        return math.inf
    return len({field.name for field in branch.fields}.symmetric_difference(value))


def _as_list(value: Any) -> Any:
    return list(value) if isinstance(value, tuple | set | frozenset) else value


def _as_bytes(value: Any) -> bytes:
    if not isinstance(value, bytes | bytearray | memoryview):
        raise ValueError("bytes")
    return bytes(value)


def _as_real(bits: int, value: Any) -> Any:
    """Check a value for a float field. Raise ValueError for a string, or for an int that would lose digits."""
    if type(value) is int:
        try:
            check_real(value, bits)
        except ValueError:
            raise ValueError(f"a number that fits a floating-point number of {bits} bits") from None
    elif isinstance(value, str):
        raise ValueError("a number")
    return value

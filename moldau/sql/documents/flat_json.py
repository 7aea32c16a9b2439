"""Parses JSON into Arrow columns with the stream engine's kernel, without creating Python objects.

This fast path handles scalars and objects. It gives up on any value that could change a column's type, cause a warning
or be unreadable.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from json.encoder import encode_basestring, encode_basestring_ascii
from types import ModuleType
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from moldau.sql.documents.scalars import BIGINT, BOOLEAN, DOCUMENT, DOUBLE, FIXED_POINT, MISFIT, Scalar, fixed_points
from moldau.sql.documents.shapes import Shape, StructShape, arrow_field
from moldau.streams.columnar.records import ValueSpans, load_kernels

_WANTED_MAX = 60  # each wanted column takes one bit of the kernel's flags
_EXACT_DIGITS = 15  # a double preserves any number with this many digits


def flat_columns(values: ValueSpans, fields: Mapping[str, Shape], wanted: Sequence[str]) -> list[pa.Array] | None:
    """Parse the `wanted` fields of JSON objects into Arrow arrays.

    Return None if the fast path does not apply, for example because a value does not fit the known `fields`.
    """
    if not fields or len(wanted) > _WANTED_MAX or (kernels := load_kernels("json_kernels")) is None:
        return None
    if not (present := values.sizes >= 0).all():
        columns = flat_columns(values.taken(np.flatnonzero(present)), fields, wanted)
        return columns and [_with_nulls(column, present) for column in columns]
    for spans, names in _notations(values, fields):
        if (columns := _projected(kernels, spans, names, fields, wanted)) is not None:
            return columns
    return None


def _notations(values: ValueSpans, fields: Mapping[str, Shape]) -> Iterator[tuple[ValueSpans, Sequence[bytes]]]:
    """Yield variants of the input for the JSON parser to try, the most likely first.

    Each variant has the values and the encoded field names. Variants are needed because some producers escape non-ASCII
    names, or end each value with a line feed.
    """
    spellings = dict.fromkeys(
        tuple(quote(name)[1:-1].encode() for name in fields) for quote in (encode_basestring, encode_basestring_ascii)
    )
    yield from ((values, names) for names in spellings)
    if (are_lines := values.data[values.begins + values.sizes - 1] == ord("\n")).any():
        yield from ((values._replace(sizes=values.sizes - are_lines), names) for names in spellings)


def _projected(
    kernels: ModuleType, values: ValueSpans, names: Sequence[bytes], fields: Mapping[str, Shape], wanted: Sequence[str]
) -> list[pa.Array] | None:
    """Extract the `wanted` fields with the JSON kernel. Return None if a value does not fit."""
    kinds = [_kind(kernels, fields[name]) if name in wanted else kernels.ANYTHING for name in fields]
    size = len(wanted), len(values.sizes)
    cells = np.zeros(size, np.int64), np.zeros(size, np.int64), np.zeros(size, np.bool_)
    escaped = kernels.project(
        *values,
        np.frombuffer(b"".join(names), np.uint8),
        np.cumsum([0, *map(len, names)]),
        kernels.name_patterns(names),
        np.asarray(kinds, np.int64),
        np.asarray([wanted.index(name) if name in wanted else -1 for name in fields], np.int64),
        0,  # no field is required
        (1 << len(wanted)) - 1 | kernels.IS_CLOSED,  # every wanted field may be null
        *cells,
    )
    if escaped < 0:
        return None
    try:
        return [
            _column(kernels, fields[name], values.data, [part[place] for part in cells], escaped >> place & 1)
            for place, name in enumerate(wanted)
        ]
    except MISFIT:
        return None


def _kind(kernels: ModuleType, shape: Shape) -> int:
    """Return the number by which the JSON parser knows a column type. An unsupported type is parsed as null-only."""
    if not isinstance(shape, Scalar):
        return int(kernels.NESTED if isinstance(shape, StructShape) else kernels.NULL)
    if shape.name == FIXED_POINT:
        return int(kernels.FRACTION)
    kinds = {BIGINT: kernels.INTEGER, DOUBLE: kernels.FRACTION, DOCUMENT: kernels.NESTED, BOOLEAN: kernels.LITERAL}
    return int(kernels.TEXT if shape.parse else kinds.get(shape, kernels.NULL))


def _column(kernels: ModuleType, shape: Shape, data: Any, cells: Sequence[Any], has_escapes: int) -> pa.Array:
    """Build an Arrow array from the numbers or text positions that the JSON kernel found for a field."""
    numbers, ends, present = cells
    if not present.any():
        return pa.nulls(len(present), arrow_field("", shape).type)
    if isinstance(shape, StructShape):
        objects = _objects(shape, ValueSpans(data, numbers[present], (ends - numbers)[present]))
        return _with_nulls(objects, present)
    assert isinstance(shape, Scalar)
    validity = None if present.all() else pa.py_buffer(np.packbits(present, bitorder="little"))
    if shape in (BIGINT, BOOLEAN):
        return pa.Array.from_buffers(pa.int64(), len(ends), [validity, pa.py_buffer(numbers)]).cast(shape.arrow)
    characters, text_ends = ValueSpans(data, numbers, ends - numbers).concatenated()
    if has_escapes and shape != DOCUMENT:
        kernels.gather(data, numbers, ends, characters, text_ends)
    texts = pa.LargeStringArray.from_buffers(len(ends), pa.py_buffer(text_ends), pa.py_buffer(characters), validity)
    if shape == DOCUMENT:
        return _documents(texts)
    if shape.parse is not None:
        return shape.parse(texts)
    if shape.name == FIXED_POINT:
        return fixed_points(texts, shape.arrow)
    _require_doubles(texts.filter(ends - numbers > _EXACT_DIGITS))
    return texts.cast(pa.float64())


def _with_nulls(values: pa.Array, present: Any) -> pa.Array:
    """Spread the values over the positions where `present` is true, and fill the rest with nulls."""
    return values if present.all() else values.take(pa.array(np.cumsum(present) - 1, mask=~present))


def _objects(shape: StructShape, values: ValueSpans) -> pa.Array:
    """Parse nested JSON objects into a struct array. Raise ValueError if they do not fit `shape`."""
    if (fields := flat_columns(values, shape.fields, list(shape.fields))) is None:
        raise ValueError("a nested object does not fit the inferred type")
    return pa.StructArray.from_arrays(fields, type=arrow_field("", shape).type)


def _documents(texts: pa.Array) -> pa.Array:
    """Return JSON texts as they are. Raise ValueError if one has an escape that may be half of a surrogate pair."""
    if pc.match_substring_regex(texts, r"\\u[dD]").true_count:
        raise ValueError("a document may have invalid Unicode")
    return texts.cast(pa.string())


def _require_doubles(texts: pa.Array) -> None:
    """Raise ValueError if a double might not hold one of these numbers exactly."""
    printed = texts.cast(pa.float64()).cast(texts.type)
    is_plain = pc.and_(pc.equal(printed, texts), pc.match_substring(texts, "."))
    for text in texts.filter(pc.invert(is_plain)).to_pylist():
        if repr(float(text)) != text:
            raise ValueError(text)

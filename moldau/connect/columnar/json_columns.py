"""Decodes JSON objects into Arrow columns, without building a dict for each.

The result is that of `plain_column` for the decoded objects, including the order of the fields.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from functools import reduce
from operator import iadd
from typing import Any, NamedTuple

import msgspec
import pyarrow as pa
import pyarrow.compute as pc

from moldau.connect.columnar.arrays import COLUMNS_MAX, Column, field_names, plain_column, scalar_column, struct_column
from moldau.connect.columnar.values import UNWRITABLE, Mixed
from moldau.connect.json_numbers import exact_number, may_need_decimals

_EXACT_DECODER = msgspec.json.Decoder(float_hook=exact_number)
_MISSING = msgspec.Raw(b"null")
# The decoder checks these classes, so that None means a missing field. Other fields stay raw JSON at first, because a
# field declared as float would lose digits.
_CHECKED = {str: pa.string(), int: pa.int64(), bool: pa.bool_()}
_DECODERS_MAX = 100  # Each decoder needs a class, which is never freed.
_SKIPPED_CALLS = 20  # A failed attempt wastes its work, so this many calls after it do not try.
_UNUSED_SKIPS = 3
_SLICE_ROWS = 1000  # The Python objects of this many rows stay in the CPU's cache until they are freed.


class _RawPart(NamedTuple):
    """The values of one field in a slice of rows, as JSON texts that are separated by commas."""

    content: bytes
    first: int | None  # the slice's first row that has the field


class JsonColumns:
    """Decodes batches of JSON objects, and learns their fields as they appear."""

    def __init__(self) -> None:
        self._classes: dict[str, type] = {}  # by field
        self._decoder: msgspec.json.Decoder[Any] | None = None
        self._decoders = 0
        self._skips = 0

    def decode(self, contents: Sequence[Any]) -> Column | None:
        """Return the objects as a struct column, or None if they have to be decoded one by one."""
        if self._skips:
            self._skips -= 1
            return None
        try:
            return self._column(self._parts(contents), contents)
        except UNWRITABLE:
            self._skips = _SKIPPED_CALLS
            return None

    def note_unused(self) -> None:
        """Note that the sink needed a batch as records after all. The next few calls of `decode` do not try."""
        self._skips = _UNUSED_SKIPS

    def _parts(self, contents: Sequence[bytes]) -> list[list[Any]]:
        """Decode the objects slice by slice. Each slice gives an array or a JSON text for each field."""
        if self._decoder is not None:
            with suppress(msgspec.ValidationError):
                return self._decode_slices(contents)
        self._learn(contents)
        return self._decode_slices(contents)

    def _decode_slices(self, contents: Sequence[bytes]) -> list[list[Any]]:
        assert self._decoder is not None
        parts = []
        for start in range(0, len(contents), _SLICE_ROWS):
            rows = map(self._decoder.decode, contents[start : start + _SLICE_ROWS])
            cells: list[Any] = reduce(iadd, map(msgspec.structs.astuple, rows), [])
            width = len(self._classes)
            parts.append([_part(cells[index::width], kind) for index, kind in enumerate(self._classes.values())])
        return parts

    def _learn(self, contents: Sequence[bytes]) -> None:
        """Replace the decoder with one that also accepts these objects."""
        if self._decoders >= _DECODERS_MAX:
            raise Mixed
        classes = dict(self._classes)
        for content in contents:
            for name, value in dict.items(_EXACT_DECODER.decode(content)):
                kind = type(value)
                classes[name] = kind if kind in _CHECKED and classes.get(name, kind) is kind else msgspec.Raw
            if len(classes) > COLUMNS_MAX:
                raise Mixed
        names = {f"field_{index}": name for index, name in enumerate(classes)}
        fields = [
            (slot, classes[name], None if classes[name] in _CHECKED else _MISSING) for slot, name in names.items()
        ]
        self._decoders += 1
        row = msgspec.defstruct("Row", fields, rename=names, forbid_unknown_fields=True, gc=False)
        self._decoder = msgspec.json.Decoder(row)
        self._classes = classes

    def _column(self, parts: Sequence[Sequence[Any]], contents: Sequence[bytes]) -> Column:
        """Join the decoded slices of `contents`."""
        columns = {}
        firsts = set()  # the rows in which a field first appears; -1 stands for none
        for (name, kind), of_field in zip(self._classes.items(), zip(*parts, strict=True), strict=True):
            if kind in _CHECKED:
                array = pa.concat_arrays(of_field)
                columns[name] = scalar_column(array, kind)
                firsts.add(pc.index(array.is_valid(), True).as_py() if array.null_count else 0)
            else:
                columns[name] = _raw_column(of_field)
                firsts.add(_first_present(of_field))
        names = field_names([_EXACT_DECODER.decode(contents[row]) for row in sorted(firsts - {-1})])
        if not names:
            raise Mixed
        return struct_column(names, map(columns.__getitem__, names), None)


def _part(values: Sequence[Any], kind: type) -> pa.Array | _RawPart:
    if kind in _CHECKED:
        return pa.array(values, _CHECKED[kind])
    first = next((row for row, value in enumerate(values) if value is not _MISSING), None)
    return _RawPart(b",".join(values), first)


def _first_present(parts: Sequence[_RawPart]) -> int:
    """Return the first row that has the field, or -1."""
    rows = (index * _SLICE_ROWS + part.first for index, part in enumerate(parts) if part.first is not None)
    return next(rows, -1)


def _raw_column(parts: Sequence[_RawPart]) -> Column:
    """Decode the raw JSON values of one field."""
    content = b"[%b]" % b",".join(part.content for part in parts)
    decoded = _EXACT_DECODER.decode(content) if may_need_decimals(content) else msgspec.json.decode(content)
    if (column := plain_column(decoded, depth=1)) is None:
        raise Mixed
    return column

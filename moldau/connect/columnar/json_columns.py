"""Decodes JSON objects into Arrow columns, without building a dict for each.

The result is that of `plain_column` for the decoded objects, including the order of the fields.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import chain
from typing import Any

import msgspec
import pyarrow.compute as pc

from moldau.connect.columnar.arrays import COLUMNS_MAX, Column, field_names, plain_column, scalar_column, struct_column
from moldau.connect.columnar.values import UNWRITABLE, Mixed
from moldau.connect.json_numbers import exact_number, may_need_decimals

_EXACT_DECODER = msgspec.json.Decoder(float_hook=exact_number)
_MISSING = msgspec.Raw(b"null")
# The decoder checks these classes, so that None means a missing field. Other fields stay raw JSON at first, because a
# field declared as float would lose digits.
_CHECKED = (str, int, bool)
_DECODERS_MAX = 100  # Each decoder needs a class, which is never freed.
_SKIPPED_CALLS = 20  # A failed attempt wastes its work, so this many calls after it do not try.
_UNUSED_SKIPS = 3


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
            return self._column(self._rows(contents), contents)
        except UNWRITABLE:
            self._skips = _SKIPPED_CALLS
            return None

    def note_unused(self) -> None:
        """Note that the sink needed a batch as records after all. The next few calls of `decode` do not try."""
        self._skips = _UNUSED_SKIPS

    def _rows(self, contents: Sequence[bytes]) -> list[Any]:
        if self._decoder is not None:
            with suppress(msgspec.ValidationError):
                return list(map(self._decoder.decode, contents))
        return list(map(self._learn(contents).decode, contents))

    def _learn(self, contents: Sequence[bytes]) -> msgspec.json.Decoder[Any]:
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
        return self._decoder

    def _column(self, rows: Sequence[Any], contents: Sequence[bytes]) -> Column:
        cells = list(chain.from_iterable(map(msgspec.structs.astuple, rows)))
        columns = {}
        firsts = set()  # the rows in which a field first appears; -1 stands for none
        for index, (name, kind) in enumerate(self._classes.items()):
            values = cells[index :: len(self._classes)]
            if kind in _CHECKED:
                columns[name] = scalar_column(values, kind)
                firsts.add(0 if values[0] is not None else pc.index(columns[name].array.is_valid(), True).as_py())
            else:
                columns[name] = _raw_column(values)
                firsts.add(next((row for row, value in enumerate(values) if value is not _MISSING), -1))
        names = field_names([_EXACT_DECODER.decode(contents[row]) for row in sorted(firsts - {-1})])
        if not names:
            raise Mixed
        return struct_column(names, map(columns.__getitem__, names), None)


def _raw_column(values: Sequence[Any]) -> Column:
    """Decode the raw JSON values of one field."""
    content = b"[%b]" % b",".join(values)
    decoded = _EXACT_DECODER.decode(content) if may_need_decimals(content) else msgspec.json.decode(content)
    if (column := plain_column(decoded, depth=1)) is None:
        raise Mixed
    return column

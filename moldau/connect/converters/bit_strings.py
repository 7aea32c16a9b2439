"""Preserves the lengths of bit strings, because Debezium's `Bits` type loses leading zeros.

The header `moldau.bits` is a JSON list with the path and length of each bit string:
`[[["value", "after", "mask"], 5]]`.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Self

import msgspec

from moldau.connect.records import Schema, SourceRecord
from moldau.connect.transforms.schemas import SchemaCache

BITS_HEADER = "moldau.bits"
BITS = "io.debezium.data.Bits"

Path = tuple[str | int, ...]  # "key" or "value", then field names and list indexes


class BitString(bytes):
    """A bit string in Debezium's binary form that also remembers its length in bits."""

    length: int

    def __new__(cls, content: bytes, length: int) -> Self:
        bits = super().__new__(cls, content)
        bits.length = length
        return bits

    def __reduce__(self) -> tuple[Any, ...]:
        return BitString, (bytes(self), self.length)

    def __eq__(self, other: object) -> bool:
        return bytes(self).__eq__(other) is True and getattr(other, "length", self.length) == self.length

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = bytes.__hash__


def _has_bits(schema: Schema) -> bool:
    inner = (*schema.fields.values(), schema.items)
    return schema.name == BITS or any(part is not None and _has_bits(part) for part in inner)


has_bits = SchemaCache(_has_bits).get


def bit_lengths(value: Any, path: Path = ()) -> Iterator[tuple[Path, int]]:
    """Yield the path and the length of each `BitString` in a value."""
    if type(value) is BitString:
        yield path, value.length
    elif isinstance(value, Mapping | list):
        for step, item in value.items() if isinstance(value, Mapping) else enumerate(value):
            yield from bit_lengths(item, (*path, step))


def bits_headers(record: SourceRecord) -> tuple[tuple[str, bytes], ...]:
    """Return the header with the lengths of an unencoded record's bit strings, or () if it has none."""
    parts = (("key", record.key, record.key_schema), ("value", record.value, record.value_schema))
    lengths = [
        entry
        for side, data, schema in parts
        if schema is not None and has_bits(schema)
        for entry in bit_lengths(data, (side,))
    ]
    return ((BITS_HEADER, msgspec.json.encode(lengths)),) if lengths else ()

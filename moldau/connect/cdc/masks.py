"""Parses the settings that hide or shorten the values of columns. A setting's name holds its arguments.

| Setting | The value becomes |
|---|---|
| `column.truncate.to.N.chars` | its first N characters |
| `column.mask.with.N.chars` | N times `*` |
| `column.mask.hash.ALGORITHM.with.salt.SALT`, also with `hash.v2` | its hash |

For a column of the key, see `key_masks`.
"""

from __future__ import annotations

import hashlib
import re
import struct
from collections.abc import Callable, Mapping
from enum import StrEnum
from typing import Any, NamedTuple

from msgspec import structs

from moldau.connect.cdc.names import Patterns
from moldau.connect.records import Schema

_TRUNCATE = re.compile(r"column\.truncate\.to\.([0-9]{1,9})\.chars")
_MASK = re.compile(r"column\.mask\.with\.([0-9]{1,6})\.chars")
_HASH = re.compile(r"column\.mask\.hash\.(v2\.)?([^.]+)\.with\.salt\.(.+)")

Mask = Callable[[Any], Any]


def is_mask_setting(name: str) -> bool:
    return any(pattern.fullmatch(name) for pattern in (_TRUNCATE, _MASK, _HASH))


class MaskKind(StrEnum):
    """The kinds of mask settings. Messages show these names, because a setting's full name may contain a salt."""

    TRUNCATE = "column.truncate.*"
    STARS = "column.mask.with.*"
    HASH = "column.mask.hash.*"


class MaskRule(NamedTuple):
    """A parsed mask setting: the columns that it selects, and how it changes their values.

    `apply` takes a column's schema and declared length. It returns the new schema and the masking function, or None if
    the rule does not support the column's type.
    """

    kind: MaskKind
    columns: Patterns
    apply: Callable[[Schema, int | None], tuple[Schema, Mask] | None]
    kept_length: int = 0  # the rule leaves a value unchanged up to this length

    @property
    def hides(self) -> bool:
        """Whether the rule replaces values, and does not only shorten them."""
        return self.kind is not MaskKind.TRUNCATE


def mask_rule(name: str, columns: str, placeholder: bytes) -> MaskRule:
    """Parse a mask setting. Raise ValueError if it is invalid.

    `placeholder` stands for a value that the database did not send. It is never shortened or hashed, because readers
    would take the result for the column's new value.
    """
    kept: dict[type, str | bytes] = {str: placeholder.decode(errors="replace"), bytes: placeholder}

    def of_values(mask: Mask) -> Mask:
        return lambda value: value if value is None or value == kept.get(type(value)) else mask(value)

    if match := _TRUNCATE.fullmatch(name):
        most = int(match[1])
        truncate = of_values(lambda value: value[:most])
        return MaskRule(
            MaskKind.TRUNCATE, Patterns(columns), lambda schema, _: _truncating(schema, most, truncate), most
        )
    if match := _MASK.fullmatch(name):
        stars = "*" * int(match[1])
        return MaskRule(MaskKind.STARS, Patterns(columns), lambda schema, _: _masking(schema, lambda _: stars))
    match = _HASH.fullmatch(name)
    assert match is not None
    digest = _hasher(match[2], match[3].encode(), str.encode if match[1] else _java_serialized)
    return MaskRule(
        MaskKind.HASH,
        Patterns(columns),
        lambda schema, length: _masking(schema, of_values(lambda text: digest(text)[:length])),
    )


def _with(schema: Schema, parameters: Mapping[str, str]) -> Schema:
    """Return a copy of a schema with additional parameters."""
    return structs.replace(schema, parameters={**schema.parameters, **parameters})


def _truncating(schema: Schema, most: int, mask: Mask) -> tuple[Schema, Mask] | None:
    """Return the schema and mask of a truncated column, or None if the column is neither text nor bytes."""
    if schema.type not in ("string", "bytes"):
        return None
    return _with(schema, {"truncateLength": str(most)}), mask


def _masking(schema: Schema, mask: Mask) -> tuple[Schema, Mask] | None:
    """Return the schema and mask of a masked column, or None if the column is not text."""
    return (_with(schema, {"masked": "true"}), mask) if schema.type == "string" else None


def _hasher(algorithm: str, salt: bytes, to_bytes: Callable[[str], bytes]) -> Callable[[str], str]:
    """Return a function that gives the salted hash of a text in hex. `algorithm` is a Java name such as SHA-256."""
    name = algorithm.lower().replace("sha3-", "sha3_").replace("-", "").replace("/", "_")
    name = "sha1" if name == "sha" else name
    if name not in hashlib.algorithms_available or name.startswith("shake"):
        raise ValueError(f"unknown hash algorithm {algorithm}; use SHA-256, for example")
    return lambda text: hashlib.new(name, salt + to_bytes(text)).hexdigest()


def _java_serialized(text: str) -> bytes:
    """Serialize a string as Java's ObjectOutputStream does. `column.mask.hash` without `v2` hashes these bytes."""
    wide = text.encode("utf-16-be")
    units = "".join(map(chr, struct.unpack(f">{len(wide) // 2}H", wide)))
    content = units.encode("utf-8", "surrogatepass").replace(b"\0", b"\xc0\x80")
    size = len(content)
    return b"\xac\xed\0\5" + (b"t" + size.to_bytes(2) if size < 1 << 16 else b"|" + size.to_bytes(8)) + content

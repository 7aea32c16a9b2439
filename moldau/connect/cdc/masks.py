"""These settings list columns whose values are hidden or shortened. The settings' names hold their arguments.

| Setting | The value becomes |
|---|---|
| `column.truncate.to.N.chars` | its first N characters |
| `column.mask.with.N.chars` | N times `*` |
| `column.mask.hash.ALGORITHM.with.salt.SALT`, also with `hash.v2` | its hash |

Keys are not masked. The task stops if a mask names a column that is not text, or if a mask or exclusion names only the
root of captured partitions.
"""

from __future__ import annotations

import hashlib
import re
import struct
from collections.abc import Callable, Mapping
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


class MaskRule(NamedTuple):
    """`apply` takes a column's schema and declared length. It returns None for a type that the rule is not for."""

    columns: Patterns
    apply: Callable[[Schema, int | None], tuple[Schema, Mask] | None]
    hides: bool = True  # or else it only shortens


def mask_rule(name: str, columns: str, placeholder: bytes) -> MaskRule:
    """Raises ValueError. A shortened or hashed `placeholder` would pass for the column's new value, so it is kept."""
    kept: dict[type, str | bytes] = {str: placeholder.decode(errors="replace"), bytes: placeholder}

    def of_values(mask: Mask) -> Mask:
        return lambda value: value if value is None or value == kept.get(type(value)) else mask(value)

    if found := _TRUNCATE.fullmatch(name):
        most = int(found[1])
        return MaskRule(
            Patterns(columns),
            lambda schema, _: _truncating(schema, most, of_values(lambda value: value[:most])),
            hides=False,
        )
    if found := _MASK.fullmatch(name):
        stars = "*" * int(found[1])
        return MaskRule(Patterns(columns), lambda schema, _: _masking(schema, lambda _: stars))
    found = _HASH.fullmatch(name)
    assert found is not None
    digest = _hasher(found[2], found[3].encode(), str.encode if found[1] else _java_serialized)
    return MaskRule(
        Patterns(columns),
        lambda schema, length: _masking(schema, of_values(lambda text: digest(text)[:length])),
    )


def _with(schema: Schema, parameters: Mapping[str, str]) -> Schema:
    return structs.replace(schema, parameters={**schema.parameters, **parameters})


def _truncating(schema: Schema, most: int, mask: Mask) -> tuple[Schema, Mask] | None:
    if schema.type not in ("string", "bytes"):
        return None
    return _with(schema, {"truncateLength": str(most)}), mask


def _masking(schema: Schema, mask: Mask) -> tuple[Schema, Mask] | None:
    return (_with(schema, {"masked": "true"}), mask) if schema.type == "string" else None


def _hasher(algorithm: str, salt: bytes, to_bytes: Callable[[str], bytes]) -> Callable[[str], str]:
    name = algorithm.lower().replace("sha3-", "sha3_").replace("-", "").replace("/", "_")
    name = "sha1" if name == "sha" else name
    if name not in hashlib.algorithms_available or name.startswith("shake"):
        raise ValueError(f"unknown hash algorithm {algorithm}; use SHA-256, for example")
    return lambda text: hashlib.new(name, salt + to_bytes(text)).hexdigest()


def _java_serialized(text: str) -> bytes:
    """What Java's ObjectOutputStream writes for a string. The first version of the setting hashes that."""
    wide = text.encode("utf-16-be")
    units = "".join(map(chr, struct.unpack(f">{len(wide) // 2}H", wide)))
    content = units.encode("utf-8", "surrogatepass").replace(b"\0", b"\xc0\x80")
    size = len(content)
    return b"\xac\xed\0\5" + (b"t" + size.to_bytes(2) if size < 1 << 16 else b"|" + size.to_bytes(8)) + content

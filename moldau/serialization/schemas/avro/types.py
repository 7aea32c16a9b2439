"""Defines the types of an Avro schema as plain objects, and which logical types are valid on them.

Types are compared by identity, because a recursive type contains itself.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field
from typing import Any, Final, NamedTuple

PRIMITIVES: Final = ("null", "boolean", "int", "long", "float", "double", "bytes", "string")

_LOGICAL_BASES: Final = {
    "decimal": ("bytes", "fixed"),
    "big-decimal": ("bytes",),
    "uuid": ("string", "fixed"),
    "date": ("int",),
    "time-millis": ("int",),
    "time-micros": ("long",),
    "timestamp-millis": ("long",),
    "timestamp-micros": ("long",),
    "timestamp-nanos": ("long",),
    "local-timestamp-millis": ("long",),
    "local-timestamp-micros": ("long",),
    "local-timestamp-nanos": ("long",),
    "duration": ("fixed",),
}
_FIXED_SIZES: Final = {"uuid": 16, "duration": 12}


class AvroName(NamedTuple):
    """The name of an Avro type. `space` is its namespace, and may be empty."""

    short: str
    space: str

    @property
    def full(self) -> str:
        return f"{self.space}.{self.short}" if self.space else self.short

    @classmethod
    def of(cls, text: str, space: str) -> AvroName:
        """Parse a type name. A name without a dot gets the enclosing namespace `space`."""
        before, dot, short = text.rpartition(".")
        return cls(short, before if dot else space)


@dataclass(eq=False, kw_only=True)
class AvroType:
    """A primitive Avro type, and the base class of the complex types.

    `kind` is Avro's type name, such as "int" or "record". `properties` holds the extra JSON attributes.
    """

    kind: str
    properties: dict[str, Any] = field(default_factory=dict)

    @property
    def label(self) -> str:
        """The name of this type as a branch of a union."""
        return self.kind

    @property
    def logical(self) -> str | None:
        """The name of the logical type, or None if it is absent or invalid."""
        name = self.properties.get("logicalType")
        if not isinstance(name, str) or self.kind not in _LOGICAL_BASES.get(name, ()):
            return None
        if isinstance(self, AvroFixed) and self.size != _FIXED_SIZES.get(name, self.size):
            return None
        return name if name != "decimal" or self._holds_decimals() else None

    def _holds_decimals(self) -> bool:
        """Return whether the decimal's precision and scale are valid for this type."""
        precision = self.properties.get("precision")
        scale = self.properties.get("scale", 0)
        if type(precision) is not int or type(scale) is not int:
            return False
        most = (
            math.floor(math.log10(2) * (8 * self.size - 1)) if isinstance(self, AvroFixed) and self.size else math.inf
        )
        return 0 < precision <= most and 0 <= scale <= precision


@dataclass(eq=False, kw_only=True)
class AvroArray(AvroType):
    kind: str = "array"
    items: AvroType


@dataclass(eq=False, kw_only=True)
class AvroMap(AvroType):
    kind: str = "map"
    values: AvroType


@dataclass(eq=False, kw_only=True)
class AvroUnion(AvroType):
    kind: str = "union"
    branches: list[AvroType]


@dataclass(eq=False, kw_only=True)
class NamedType(AvroType):
    name: AvroName
    doc: str | None = None
    aliases: list[AvroName] = field(default_factory=list)

    @property
    def label(self) -> str:
        return self.name.full


@dataclass(eq=False, kw_only=True)
class AvroEnum(NamedType):
    kind: str = "enum"
    symbols: list[str]
    default: str | None = None


@dataclass(eq=False, kw_only=True)
class AvroFixed(NamedType):
    kind: str = "fixed"
    size: int


@dataclass(eq=False, kw_only=True)
class AvroField:
    name: str
    type: AvroType
    doc: str | None = None
    has_default: bool = False
    default: Any = None
    order: str = "ascending"
    aliases: list[str] = field(default_factory=list)
    properties: dict[str, Any] = field(default_factory=dict)


@dataclass(eq=False, kw_only=True)
class AvroRecord(NamedType):
    """An Avro record. `fields` is filled after creation, because a field may refer to the record."""

    kind: str = "record"
    fields: list[AvroField] = field(default_factory=list)
    complete: bool = False
    is_error: bool = False

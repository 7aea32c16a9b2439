"""Compiles a Protobuf message type into the rules of `protobuf_kernels`.

The full decoder converts all fields, also those that a program does not declare. So the rules validate all of them.
"""

from __future__ import annotations

from collections.abc import Container
from enum import IntEnum
from typing import Any

from google.protobuf.descriptor import FieldDescriptor as Field

from moldau.serialization.schemas.protobuf.parser import is_repeated, is_required, item_field
from moldau.streams.columnar.binary_cells import Unusual
from moldau.streams.dsl.values.field_types import DECIMAL_DIGITS

Path = tuple[Any, ...]  # the descriptors of a field's enclosing fields, and then its own

VARINT, FIXED64, DELIMITED, FIXED32 = 0, 1, 2, 5  # the wire types
MAX_DEPTH = 8
TIMESTAMP = "google.protobuf.Timestamp"
DATE = "google.type.Date"
DECIMAL = "confluent.type.Decimal"


class Check(IntEnum):
    """What the kernel does with a field. A rule is the tuple (tag, check, slot, a, b).

    Slot -1 means that the value is not stored. Do not renumber the checks: cached kernels contain these numbers.
    """

    NONE = 0
    GIVE_UP = 1
    RANGE = 2  # a number in [a, b]
    TEXT = 3
    MESSAGE = 4  # a message whose rules start at `a`
    PACKED = 5  # values of the wire type `a`
    DIGITS = 6  # a big-endian integer that fits 64 bits


_MAX_RULES = 10_000  # The limit is needed because message types are expanded at each use.
_NO_SLOT = -1
_LAST_RULE = [1 << 62, Check.NONE, _NO_SLOT, 0, 0]  # Its tag ends the search in a message's sorted rules.
_WIRE_TYPES = {
    **dict.fromkeys([Field.TYPE_DOUBLE, Field.TYPE_FIXED64, Field.TYPE_SFIXED64], FIXED64),
    **dict.fromkeys([Field.TYPE_FLOAT, Field.TYPE_FIXED32, Field.TYPE_SFIXED32], FIXED32),
    **dict.fromkeys([Field.TYPE_STRING, Field.TYPE_BYTES, Field.TYPE_MESSAGE], DELIMITED),
}
_NANOS_MAX = 10**9 - 1
# The full decoder converts these fields to Python classes, which have limits.
_LIMITS = {
    f"{TIMESTAMP}.seconds": (Check.RANGE, -62_135_596_800, 253_402_300_799),
    f"{TIMESTAMP}.nanos": (Check.RANGE, 0, _NANOS_MAX),
    "google.protobuf.Duration.seconds": (Check.RANGE, -(10**12), 10**12),
    f"{DATE}.year": (Check.RANGE, 1, 9999),
    f"{DATE}.month": (Check.RANGE, 1, 12),
    f"{DATE}.day": (Check.RANGE, 1, 31),
    f"{DECIMAL}.value": (Check.DIGITS, 0, 0),
    f"{DECIMAL}.scale": (Check.RANGE, 0, DECIMAL_DIGITS),
}
_UNSUPPORTED = ("google.type.TimeOfDay", "google.protobuf.Struct", "google.protobuf.Value", "google.protobuf.ListValue")


class ProtobufPlan:
    """The rules for one message type. Its constructor raises Unusual if the type is not supported.

    `slots` has the row of `Cells` for each stored field: those in `stored`, and those that the caller needs to check
    the fields `required` and `dates`.
    """

    def __init__(self, message: Any, stored: Container[Path]) -> None:
        if not _is_supported(message):
            raise Unusual
        self._stored = stored
        self.rules: list[list[int]] = []
        self.slots: dict[Path, int] = {}
        self.required: list[Path] = []
        self.dates: list[Path] = []
        pending: list[tuple[list[int], Path]] = self._add_message(message, ())
        for rule, path in pending:  # The list grows, so outer messages come first if the limit is reached.
            if len(self.rules) < _MAX_RULES:
                rule[1] = Check.MESSAGE
                rule[3] = len(self.rules)
                pending.extend(self._add_message(path[-1].message_type, path))

    def _add_message(self, message: Any, outer: Path) -> list[tuple[list[int], Path]]:
        """Add the rules of a message. Return those of its supported message fields, which give up until completed."""
        rules = []
        inner = []
        if message.full_name == DATE:
            self.dates.append(outer)
        for field in message.fields:
            path = (*outer, field)
            wire_type = _WIRE_TYPES.get(field.type, VARINT)
            check, a, b = _check(field)
            rule = [field.number << 3 | wire_type, check, self._slot(path), a, b]
            rules.append(rule)
            if is_required(field):
                self.required.append(path)
            if is_repeated(field) and wire_type != DELIMITED:
                rules.append([field.number << 3 | DELIMITED, Check.PACKED, _NO_SLOT, wire_type, 0])
            if field.message_type is not None and _can_enter(path):
                inner.append((rule, path))
        self.rules += [*sorted(rules), _LAST_RULE]
        return inner

    def _slot(self, path: Path) -> int:
        field = path[-1]
        is_checked = is_required(field) or field.containing_type.full_name == DATE or _needs_slots(field.message_type)
        if any(map(is_repeated, path)) or not (is_checked or path in self._stored):
            return _NO_SLOT
        return self.slots.setdefault(path, len(self.slots))


def _check(field: Any) -> tuple[int, int, int]:
    if field.message_type is not None:
        return Check.GIVE_UP, 0, 0
    return _LIMITS.get(field.full_name, (Check.TEXT if field.type == Field.TYPE_STRING else Check.NONE, 0, 0))


def _is_supported(message: Any) -> bool:
    has_groups = any(field.type == Field.TYPE_GROUP for field in message.fields)
    return not (has_groups or message.extension_ranges or message.full_name in _UNSUPPORTED)


def _needs_slots(message: Any) -> bool:
    """Return whether a message can be invalid although each of its fields is valid."""
    return message is not None and (message.full_name == DATE or any(map(is_required, message.fields)))


def _can_enter(path: Path) -> bool:
    """Return whether the messages in a field can be validated. The items of a list or a map have no slots."""
    item = item_field(path[-1]).message_type
    lacks_slots = any(map(is_repeated, path)) and _needs_slots(item)
    return len(path) <= MAX_DEPTH and not lacks_slots and (item is None or _is_supported(item))

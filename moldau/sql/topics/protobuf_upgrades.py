"""Upgrades the JSON form of a Protobuf message to the newest schema.

The upgrade adds the newest schema's field names and defaults. It turns each date, time or decimal message into a single
value. It keeps fields that the newest schema has dropped, and the old names of renamed fields.
"""

from __future__ import annotations

from base64 import b64decode, b64encode
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from moldau.serialization.schemas.protobuf.parser import is_map, is_repeated, item_field
from moldau.serialization.schemas.values import decimal_of
from moldau.sql.documents.scalars import MISFIT

_Conversion = Callable[[Any], Any]  # must accept any type, because masking may have replaced the value

_SCALAR_MESSAGES: dict[str, _Conversion] = {
    "google.type.Date": "{year:04d}-{month:02d}-{day:02d}".format_map,
    "google.type.TimeOfDay": lambda time: _TIME.format_map(time).removesuffix("000"),
    "confluent.type.Decimal": lambda number: decimal_of(b64decode(number["value"], validate=True), number["scale"]),
}
_TIME = "{hours:02d}:{minutes:02d}:{seconds:02d}.{nanos:09d}"


class MessageUpgrade:
    """Upgrades a message's JSON in place from the descriptor `old` to `new`, which may be the same."""

    def __init__(self, old: Any, new: Any, messages: dict[tuple[Any, Any], MessageUpgrade]) -> None:
        """Work out the renames, conversions and defaults that upgrade a Protobuf message from `old` to `new`."""
        messages[old, new] = self  # register first, so that a recursive message type finds this upgrade
        self._messages = messages
        self._conversions: dict[str, _Conversion] = {}
        self._old_names: dict[str, str] = {}
        self._defaults = {field.name: _default(field) for field in new.fields if field.name not in old.fields_by_name}
        for field in old.fields:
            current = new.fields_by_number.get(field.number, field)
            if _kind(current) != _kind(field):  # the field number was reused for an unrelated field
                current = field
            if current.name != field.name:
                self._old_names[current.name] = field.name
            self._defaults[field.name] = _default(current)
            if convert := self._conversion(field, current):
                self._conversions[field.name] = convert

    def __call__(self, row: Any) -> Any:
        """Upgrade a decoded Protobuf message to the newer schema, in place."""
        if type(row) is dict:
            row.update({name: convert(row[name]) for name, convert in self._conversions.items() if name in row})
            row.update({name: value for name, value in self._defaults.items() if name not in row})
            row.update({name: row[old] for name, old in self._old_names.items()})
        return row

    def _conversion(self, old: Any, new: Any) -> _Conversion | None:
        item = self._item_conversion(item_field(old), item_field(new))
        return partial(_converted_items, item) if item and is_repeated(old) else item

    def _item_conversion(self, old: Any, new: Any) -> _Conversion | None:
        """Return the function that upgrades one enum or message value, or None if it needs no change."""
        if old.enum_type is not None:
            by_number = {value.number: value.name for value in reversed(new.enum_type.values)}  # the first alias wins
            names = by_number | {value.name: by_number.get(value.number, value.name) for value in old.enum_type.values}
            return lambda value: names.get(value, value)
        before, after = old.message_type, new.message_type
        if before is None or before.full_name.startswith("google.protobuf."):
            return None
        if before.full_name in _SCALAR_MESSAGES:
            return partial(_scalar, _SCALAR_MESSAGES[before.full_name])
        return self._messages.get((before, after)) or MessageUpgrade(before, after, self._messages)


def _kind(field: Any) -> tuple[object, ...]:
    """Return a summary of a field's type, to tell a renamed field from a reused field number.

    All integer types count as the same, because a field may change its integer size.
    """
    item = item_field(field)
    kind = item.type
    if item.message_type:
        kind = item.message_type.full_name
    elif item.cpp_type <= item.CPPTYPE_UINT64:
        kind = "integer"
    return kind, is_repeated(field), is_map(field)


def _default(field: Any) -> Any:
    """Return the JSON value of a Protobuf field that is not set."""
    if is_repeated(field):
        return {} if is_map(field) else []
    if field.has_presence and not field.has_default_value:
        return None
    if field.enum_type is not None:
        return next(value.name for value in field.enum_type.values if value.number == field.default_value)
    return b64encode(field.default_value).decode() if field.type == field.TYPE_BYTES else field.default_value


def _scalar(convert: _Conversion, value: Any) -> Any:
    """Convert a date, time or decimal message to one value. If that fails, return the message unchanged."""
    with suppress(KeyError, *MISFIT):
        return convert(value)
    return value


def _converted_items(convert: _Conversion, items: Any) -> Any:
    if type(items) is dict:
        return {key: convert(item) for key, item in items.items()}
    return list(map(convert, items)) if type(items) is list else items

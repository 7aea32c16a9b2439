"""Converts Protobuf messages to and from Python values. Reading skips fields that the schema lacks."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from datetime import date, datetime, time, timedelta
from functools import partial
from operator import attrgetter
from typing import Any, Final

from google.protobuf import json_format, message_factory
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import DecodeError, EncodeError

from moldau.serialization.schemas import values
from moldau.serialization.schemas.errors import SchemaError, excerpt
from moldau.serialization.schemas.protobuf import codec
from moldau.serialization.schemas.protobuf.linker import LinkedFile
from moldau.serialization.schemas.protobuf.parser import is_map, is_repeated

_SECOND: Final = 1_000_000_000
_WRAPPED: Final = ("Double", "Float", "Int64", "UInt64", "Int32", "UInt32", "Bool", "String", "Bytes")
WRAPPERS: Final = frozenset(f"google.protobuf.{name}Value" for name in _WRAPPED)
_JSON_TYPES: Final = frozenset(f"google.protobuf.{name}" for name in ("Struct", "Value", "ListValue"))
_REALS: Final = (FieldDescriptor.CPPTYPE_DOUBLE, FieldDescriptor.CPPTYPE_FLOAT)

Conversion = Callable[[Any], Any]


def _load_time(message: Any) -> time:
    micros, rest = divmod(message.nanos, 1000)
    if rest:
        raise ValueError("a time of day has nanoseconds, which Python's time cannot hold")
    return time(message.hours, message.minutes, message.seconds, micros)


_LOADERS: Final[dict[str, Conversion]] = {
    "google.protobuf.Timestamp": lambda stamp: values.datetime_of(stamp.seconds * _SECOND + stamp.nanos),
    "google.protobuf.Duration": lambda span: values.timedelta_of(span.seconds * _SECOND + span.nanos),
    "google.type.Date": lambda day: date(day.year, day.month, day.day),
    "google.type.TimeOfDay": _load_time,
    "confluent.type.Decimal": lambda number: values.decimal_of(number.value, number.scale),
    **dict.fromkeys(WRAPPERS, attrgetter("value")),
    **dict.fromkeys(_JSON_TYPES, json_format.MessageToDict),
}


def has_python_class(descriptor: Any) -> bool:
    """Return whether a message type is read as a single value, such as a datetime, and not as a dict of its fields."""
    return descriptor.full_name in _LOADERS


class TypedMessageReader:
    """Decodes the payload of any message type in one Protobuf file into a Python value."""

    def __init__(self, linked: LinkedFile) -> None:
        self._linked = linked
        self._loaders: dict[str, Conversion] = dict(_LOADERS)
        self._messages: dict[tuple[int, ...], tuple[Any, Conversion]] = {}
        # A record names its message type by a list of indexes. Some lists can mean two types, which are stored here.
        # The type is then chosen for each record, by examining its data.
        self._ambiguous: dict[tuple[int, ...], list[Any]] = {}

    def __call__(self, data: bytes, start: int) -> Any:
        """Decode a Protobuf payload, whose leading indexes select the message type, into a Python value."""
        if data[start : start + 1] == b"\0":
            path = (0,)
            start = start + 1
        else:
            data = data[start:]
            indexes, start = codec.read_indexes(data)
            path = tuple(indexes)  # type: ignore[assignment]
        message_class, load = self._messages.get(path) or self._message_at(path, data[start:])
        try:
            message = message_class.FromString(data[start:])
            if not message.IsInitialized():
                raise ValueError(f"required fields are missing: {', '.join(message.FindInitializationErrors())}")
            return load(message)
        except (DecodeError, json_format.Error, ValueError, OverflowError, RecursionError) as error:
            name = message_class.DESCRIPTOR.full_name
            raise SchemaError(f"the data is not a valid {name}: {excerpt(str(error), 200)}") from None

    def _message_at(self, path: tuple[int, ...], data: bytes) -> tuple[Any, Conversion]:
        """Return the message class and the converter for a record's message indexes, `path`.

        The result is cached if the indexes can mean only one class.
        """
        candidates = self._ambiguous.get(path) or self._linked.paths.candidates(path)
        descriptor = self._linked.paths.choose(candidates, data)
        load = self._loaders.get(descriptor.full_name) or self._loader(descriptor)
        reader = message_factory.GetMessageClass(descriptor), load
        if len(candidates) == 1:
            self._messages[path] = reader
        else:
            self._ambiguous[path] = candidates
        return reader

    def _loader(self, descriptor: Any) -> Conversion:
        """Return a function that converts messages of one type to Python values.

        It examines the fields on its first call, so that recursive types work.
        """
        fields: list[tuple[str, bool, Conversion | None]] | None = None

        def load(message: Any) -> dict[str, Any]:
            nonlocal fields
            if fields is None:
                fields = [(field.name, field.has_presence, self._field_loader(field)) for field in descriptor.fields]
            value: dict[str, Any] = {}
            for name, has_presence, convert in fields:
                if has_presence and not message.HasField(name):
                    value[name] = defaults.get(name)
                else:
                    value[name] = getattr(message, name) if convert is None else convert(getattr(message, name))
            return value

        defaults = {
            field.name: convert(field.default_value) if (convert := self._item_loader(field)) else field.default_value
            for field in descriptor.fields
            if field.has_default_value
        }
        return self._loaders.setdefault(descriptor.full_name, load)

    def _field_loader(self, field: Any) -> Conversion | None:
        """Return the converter for a whole field, including a map or list. Return None if no conversion is needed."""
        if is_map(field):
            entry = self._item_loader(field.message_type.fields_by_name["value"])
            return dict if entry is None else lambda items: {key: entry(items[key]) for key in items}
        item = self._item_loader(field)
        if is_repeated(field):
            return list if item is None else lambda items: [item(element) for element in items]
        return item

    def _item_loader(self, field: Any) -> Conversion | None:
        """Return the converter for one message or enum value of a field, or None for a scalar."""
        if field.message_type is not None:
            return self._loader(field.message_type)
        if field.enum_type is not None:
            # If several names have the same number, use the first name.
            names = {item.number: item.name for item in reversed(field.enum_type.values)}
            return lambda number: names.get(number, number)
        return None


class _FieldMismatch(Exception):
    def __init__(self, path: str, problem: str) -> None:
        super().__init__(f"{path}: {problem}")
        self.path = path
        self.problem = problem


def typed_writer(linked: LinkedFile, name: str) -> Callable[[Any], bytes]:
    """Return a function that encodes Python values as the message `name`, by default the first one."""
    indexes = linked.paths.path_of(name) if name else [0]
    if indexes is None:
        raise SchemaError(f"the schema has no message {excerpt(name)}")
    descriptor = linked.paths.candidates(indexes)[0]
    return partial(_write, message_factory.GetMessageClass(descriptor), codec.write_indexes(indexes))


def _write(message_class: Any, head: bytes, value: Any) -> bytes:
    message = message_class()
    try:
        _fill(message, value)
        # Serialize deterministically, because equal record keys must have equal bytes.
        return head + bytes(message.SerializeToString(deterministic=True))
    except (_FieldMismatch, EncodeError, json_format.Error, ValueError, TypeError, RecursionError) as error:
        raise SchemaError(excerpt(str(error), 300)) from None


def _fill(message: Any, value: Any) -> None:
    """Set the fields of a Protobuf message from a dict, or from a value such as a datetime."""
    descriptor = message.DESCRIPTOR
    name = descriptor.full_name
    if name in _JSON_TYPES:
        _check_doubles(value)
        json_format.ParseDict(value, message)
        return
    if not isinstance(value, Mapping):
        value = _well_known_fields(name, value)
    for key, item in value.items():
        field = descriptor.fields_by_name.get(key)
        try:
            if field is None:
                raise ValueError(f"{name} has no such field")
            if item is not None:
                _set(message, field, item)
        except _FieldMismatch as error:
            raise _FieldMismatch(f"{key}.{error.path}", error.problem) from None
        except (ValueError, TypeError, OverflowError, json_format.Error) as error:
            raise _FieldMismatch(excerpt(key), str(error)) from None


def _check_doubles(value: Any) -> None:
    """Raise ValueError if a value has an int that would lose digits as a double in a Protobuf Struct."""
    if isinstance(value, dict | list | tuple):
        for item in value.values() if isinstance(value, dict) else value:
            _check_doubles(item)
    elif type(value) is int:
        values.check_real(value, 64)


def _set(message: Any, field: Any, value: Any) -> None:
    """Set one field of a Protobuf message. Raise ValueError if another field of its oneof is already set."""
    oneof = field.containing_oneof
    if oneof is not None and (other := message.WhichOneof(oneof.name)):
        raise ValueError(f"{other} is set too, but the oneof {oneof.name} allows only one field")
    if is_map(field):
        entry = field.message_type.fields_by_name["value"]
        target = getattr(message, field.name)
        for key, item in _expect(value, Mapping, "a dict").items():
            if entry.message_type is None:
                target[key] = _scalar(entry, item)
            else:
                _fill(target[key], item)
    elif is_repeated(field):
        target = getattr(message, field.name)
        for item in _expect(value, (list, tuple, set, frozenset), "a list"):
            if field.message_type is None:
                target.append(_scalar(field, item))
            else:
                _fill(target.add(), item)
    elif field.message_type is None:
        setattr(message, field.name, _scalar(field, value))
    else:
        target = getattr(message, field.name)
        target.SetInParent()
        _fill(target, value)


def _scalar(field: Any, value: Any) -> Any:
    """Validate a value for a scalar or enum field, and return what to assign.

    Protobuf's own checks would let a float overflow to infinity and a large int lose digits.
    """
    if field.enum_type is not None and isinstance(value, str):
        if value not in field.enum_type.values_by_name:
            raise ValueError(f"{field.enum_type.full_name} has no value {excerpt(value)}")
        return field.enum_type.values_by_name[value].number
    if isinstance(value, bool) != (field.cpp_type == FieldDescriptor.CPPTYPE_BOOL):
        raise ValueError(f"{excerpt(repr(value))} is not of the field's type")
    if field.cpp_type in _REALS:
        values.check_real(_expect(value, (float, int), "a float"), 32 if field.cpp_type == _REALS[1] else 64)
    return value


def _expect(value: Any, kinds: Any, wanted: str) -> Any:
    if not isinstance(value, kinds):
        raise ValueError(f"expected {wanted}, got {excerpt(repr(value))}")
    return value


def _well_known_fields(name: str, value: Any) -> dict[str, Any]:
    """Return the fields of a well-known message, such as Timestamp, that represent a Python value."""
    match name:
        case "google.protobuf.Timestamp" if isinstance(value, datetime) and value.utcoffset() is not None:
            seconds, nanos = divmod(values.nanos_of(value), _SECOND)
            return {"seconds": seconds, "nanos": nanos}
        case "google.protobuf.Duration" if isinstance(value, timedelta):
            total = values.nanos_of(value)
            sign = -1 if total < 0 else 1
            return {"seconds": sign * (abs(total) // _SECOND), "nanos": sign * (abs(total) % _SECOND)}
        case "google.type.Date" if isinstance(value, date) and not isinstance(value, datetime):
            return {"year": value.year, "month": value.month, "day": value.day}
        case "google.type.TimeOfDay" if isinstance(value, time) and value.tzinfo is None:
            nanos = value.microsecond * 1000
            return {"hours": value.hour, "minutes": value.minute, "seconds": value.second, "nanos": nanos}
        case "confluent.type.Decimal":
            try:
                number = values.as_decimal(value)
            except ValueError as error:
                raise ValueError(f"expected {error}, got {excerpt(repr(value))}") from None
            scale = values.scale_of(number)
            unscaled = values.twos_complement(values.unscaled_of(number, scale))
            return {"value": unscaled, "precision": len(number.as_tuple().digits), "scale": scale}
        case _ if name in WRAPPERS:
            return {"value": value}
    raise ValueError(f"expected {_WANTED.get(name, f'a dict with the fields of {name}')}, got {excerpt(repr(value))}")


_WANTED: Final = {
    "google.protobuf.Timestamp": "a datetime with a time zone",
    "google.protobuf.Duration": "a timedelta",
    "google.type.Date": "a date",
    "google.type.TimeOfDay": "a time without a time zone",
}

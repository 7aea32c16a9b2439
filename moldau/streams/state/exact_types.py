"""Preserves the Python types that msgpack loses, such as a nested tuple, a `Counter` or a datetime's zone.

A processor's state is stored in msgpack and read as its declared type, so that this type may change. If reading does
not reproduce the original value, a patch is stored with it:

    patch      {field name, string key or index: patch}, or [the name of the type that is read, a tagged value]
    tagged     None, a bool, int, float, str or bytes; or [the name of its class, its contents]

Reading never imports a module. It builds only the classes listed here, enums and record classes. Object identity is not
preserved: an object that occurs twice is read back as two objects.
"""

from __future__ import annotations

import dataclasses
import logging
import sys
from collections import Counter, OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, get_args, get_origin, get_type_hints
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec
from msgspec.structs import astuple, force_setattr

from moldau.core.base.log_limiter import LogLimiter
from moldau.streams.columnar.model_hooks import write_internal
from moldau.streams.dsl.values.value_classes import is_model, restored_model

logger = logging.getLogger("moldau.streams")

_PLAIN = frozenset({type(None), bool, int, float, str, bytes})
_SEQUENCES = (list, tuple)
_COLLECTIONS = (*_SEQUENCES, set, frozenset)
_MAPPINGS = (dict, Counter, OrderedDict, defaultdict)


def _with_zone(value: Any) -> list[Any]:
    """Encode a datetime or time as its ISO text, its `fold` and the name of its time zone."""
    return [value.isoformat(), value.fold, value.tzinfo.key if isinstance(value.tzinfo, ZoneInfo) else None]


def _from_zoned(cls: Any, text: str, fold: int, zone: str | None) -> Any:
    value = cls.fromisoformat(text)
    return value.replace(fold=fold, tzinfo=ZoneInfo(zone) if zone else value.tzinfo)


# The functions that encode and decode each type.
_SCALARS: dict[type, tuple[Callable[[Any], Any], Callable[[Any], Any]]] = {
    datetime: (_with_zone, lambda data: _from_zoned(datetime, *data)),
    time: (_with_zone, lambda data: _from_zoned(time, *data)),
    date: (date.isoformat, date.fromisoformat),
    timedelta: (lambda value: [value.days, value.seconds, value.microseconds], lambda data: timedelta(*data)),
    Decimal: (str, Decimal),
    UUID: (str, UUID),
    bytearray: (bytes, bytearray),
}
_BUILT_IN: dict[str, type] = {cls.__name__: cls for cls in (*_PLAIN, *_COLLECTIONS, *_MAPPINGS, *_SCALARS, deque)}


class ExactTypes:
    """Creates and applies the patches that restore the exact types of a decoded value.

    `owner` is the name of the program step, for use in messages. Classes that occur in the `declared` types can be
    restored even if they are not defined at module level.

    Set `is_for_migration` if the values are decoded without their declared types. A stored record is then restored as a
    dict if its class no longer has one of the stored fields.
    """

    def __init__(self, owner: str, declared: Iterable[Any], *, is_for_migration: bool = False) -> None:
        """Collect the classes in the `declared` types, so that decoded state can get its exact types back."""
        self._is_for_migration = is_for_migration
        self._owner = owner
        self._classes = dict(_BUILT_IN)
        self._warnings = LogLimiter(logger)
        for annotation in declared:
            self._declare(annotation)
        self.declared_fields = {name for cls in self._classes.values() for name in _field_names(cls) or ()}

    def patch(self, original: Any, read: Any) -> Any:
        """Return a patch that restores the original value from its decoded copy. Return None if they are the same."""
        cls = type(original)
        if cls is type(read):
            if cls in _PLAIN and original == read:
                return None
            if isinstance(original, msgspec.Struct) and _are_same(astuple(original), astuple(read)):
                return None
            if (children := _paired_children(original, read)) is not None:
                patches = ((place, self.patch(ours, theirs)) for place, ours, theirs in children)
                return {place: patch for place, patch in patches if patch is not None} or None
            if _BUILT_IN.get(cls.__name__) is not cls or _are_same(original, read):
                return None
        return [type(read).__name__, self._tagged(original)]

    def patched(self, read: Any, patch: Any) -> Any:
        """Apply a patch to a decoded value, partly in place. Raise TypeError if a class in the patch no longer exists.

        If the declared type of a field or item has changed since the patch was made, that field or item is not patched.
        """
        if isinstance(patch, list):
            applies = self._is_for_migration or type(read).__name__ == patch[0]
            return self._untagged(patch[1]) if applies else read
        if isinstance(read, dict):
            for place, key in zip(_places(read), read, strict=True):
                if place in patch:
                    read[key] = self.patched(read[key], patch[place])
        elif isinstance(read, list | tuple):
            items = (self.patched(item, patch[index]) if index in patch else item for index, item in enumerate(read))
            return getattr(read, "_make", type(read))(items)
        for name in _field_names(type(read)) or ():
            if name in patch:
                _set_field(read, name, self.patched(getattr(read, name), patch[name]))
        return read

    def _tagged(self, value: Any) -> Any:
        """Encode a value as its class name and contents. Plain values stay as they are."""
        cls = type(value)
        if cls in _PLAIN:
            return value
        if (name := self._name(cls)) is None:
            base = next((base for base in (dict, *_COLLECTIONS) if isinstance(value, base)), None)
            return self._tagged(base(value) if base else _as_read(value))
        return [name, self._contents(value)]

    def _contents(self, value: Any) -> Any:
        """Return the plain data from which a value can be rebuilt, given its class."""
        cls = type(value)
        if cls in _SCALARS:
            return _SCALARS[cls][0](value)
        if cls in _COLLECTIONS or cls is deque:
            return [getattr(value, "maxlen", None), *map(self._tagged, value)]
        if cls in _MAPPINGS:
            factory = getattr(value, "default_factory", None)
            items = ([self._tagged(key), self._tagged(item)] for key, item in value.items())
            return [factory and self._name(factory), *items]
        if isinstance(value, Enum):
            return self._tagged(value.value)
        names = [*(_field_names(cls) or ()), *(getattr(value, "model_extra", None) or ())]
        return {name: self._tagged(getattr(value, name)) for name in names}

    def _untagged(self, tagged: Any) -> Any:
        """Rebuild a value from the class name and contents that `_tagged` returned."""
        if not isinstance(tagged, list):
            return tagged
        cls = self._class(tagged[0])
        contents = tagged[1]
        if cls in _SCALARS:
            return _SCALARS[cls][1](contents)
        if cls in _COLLECTIONS or cls is deque:
            items = map(self._untagged, contents[1:])
            return deque(items, contents[0]) if cls is deque else cls(items)
        if cls in _MAPPINGS:
            mapping = {self._untagged(key): self._untagged(item) for key, item in contents[1:]}
            return cls(contents[0] and self._class(contents[0]), mapping) if cls is defaultdict else cls(mapping)
        if issubclass(cls, Enum):
            return cls(self._untagged(contents))
        fields = {name: self._untagged(item) for name, item in contents.items()}
        return fields if self._is_for_migration and fields.keys() - (_field_names(cls) or ()) else _record(cls, fields)

    def _declare(self, annotation: Any) -> None:
        """Register the record classes and enums within a type annotation, so that they can be found by name."""
        cls = get_origin(annotation) or annotation
        inner = list(get_args(annotation))
        if _is_user_class(cls) and cls.__qualname__ not in self._classes:
            self._classes[cls.__qualname__] = cls
            with suppress(NameError, TypeError):  # Skip unresolvable hints. Their classes are looked up by module.
                inner += get_type_hints(cls).values()
        for argument in inner:
            self._declare(argument)

    def _name(self, cls: Any) -> str | None:
        """Return the name by which another process can find a class. Warn and return None if there is none."""
        name = getattr(cls, "__qualname__", type(cls).__qualname__)
        if _BUILT_IN.get(name) is cls:
            return name
        name = f"{getattr(cls, '__module__', '')}:{name}"
        with suppress(TypeError):
            if self._class(name) is cls:
                return name
        if name not in self._warnings.logged:
            self._warnings.warn(
                "processor %s: its state uses %s. That type cannot be restored, so it is read back as plain data. "
                "Declare the type in state=, or use a built-in type or a record class defined at module level",
                self._owner,
                name,
                key=name,
            )
        return None

    def _class(self, name: str) -> Any:
        """Find a class by its stored name, without importing anything. Raise TypeError if it no longer exists."""
        if name not in self._classes:
            module, _, path = name.partition(":")
            cls: Any = sys.modules.get(module)
            for attribute in path.split("."):
                cls = getattr(cls, attribute, None)
            if not _is_user_class(cls) and (cls := self._classes.get(path)) is None:
                raise TypeError(f"the program no longer has the class {name}; keep that name as an alias")
            self._classes[name] = cls
        return self._classes[name]


def _paired_children(original: Any, read: Any) -> Iterable[tuple[Any, Any, Any]] | None:
    """Pair up the items or fields of two values as (key, original item, read item).

    Return an empty sequence if all items are known to be the same. Return None if the values cannot be paired up.
    """
    if type(original) is dict:
        if not _are_same(list(original), list(read)):
            return None
        ours, theirs = list(original.values()), list(read.values())
        return () if _are_same(ours, theirs) else zip(_places(read), ours, theirs, strict=True)
    if isinstance(original, list | tuple):
        if len(original) != len(read):
            return None
        return () if _are_same(original, read) else zip(range(len(read)), original, read, strict=True)
    names = _field_names(type(original))
    return None if names is None else [(name, getattr(original, name), getattr(read, name)) for name in names]


def _places(mapping: dict[Any, Any]) -> list[str | int]:
    """Return how a patch addresses each dict entry: by its key if that is a string, and otherwise by index.

    String keys cannot use an index: if a field is removed from a TypedDict, the later indexes shift.
    """
    return [key if type(key) is str else index for index, key in enumerate(mapping)]


def _are_same(original: Any, read: Any) -> bool:
    """Return whether two values are equal and also have the same types and time zones.

    Equality alone does not distinguish 1 from 1.0. Comparing reprs is faster than walking through both values.
    """
    if original != read:
        return False
    if isinstance(original, _COLLECTIONS):
        types = list(map(type, original))
        is_ordered = isinstance(original, _SEQUENCES)
        if _PLAIN.issuperset(types) and types == list(map(type, read)) and (is_ordered or len(set(types)) == 1):
            return True
    if isinstance(original, set | frozenset):
        return set(map(repr, original)) == set(map(repr, read))
    return repr(original) == repr(read)


def _as_read(value: Any) -> Any:
    """Return the plain data that a value becomes after a round trip through msgpack."""
    return msgspec.msgpack.decode(msgspec.msgpack.encode(value, enc_hook=write_internal))


def _is_user_class(cls: Any) -> bool:
    return isinstance(cls, type) and (issubclass(cls, Enum) or _field_names(cls) is not None)


def _field_names(cls: Any) -> Iterable[str] | None:
    """Return the field names of a Struct, dataclass, pydantic model or named tuple, or None for other classes."""
    if issubclass(cls, msgspec.Struct):
        return tuple(cls.__struct_fields__)
    if issubclass(cls, tuple):
        return getattr(cls, "_fields", None)
    if is_model(cls):
        return tuple(cls.model_fields)
    return [field.name for field in dataclasses.fields(cls)] if dataclasses.is_dataclass(cls) else None


def _record(cls: Any, stored: dict[str, Any]) -> Any:
    """Build a record from stored fields. Removed fields are ignored, and new fields get their defaults."""
    if is_model(cls):
        return restored_model(cls, stored)
    values = {name: stored[name] for name in _field_names(cls) or () if name in stored}
    fields = getattr(cls, "__dataclass_fields__", None)
    record = cls(**{name: value for name, value in values.items() if fields is None or fields[name].init})
    for name, value in () if isinstance(record, tuple) else values.items():
        _set_field(record, name, value)  # Restore the stored value, which `__post_init__` may have changed.
    return record


def _set_field(record: Any, name: str, value: Any) -> None:
    if isinstance(record, msgspec.Struct):
        force_setattr(record, name, value)
    else:
        object.__setattr__(record, name, value)

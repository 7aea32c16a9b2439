"""A processor's state is read back with the types that it had, even where `state=` does not declare them.

- Numbers, strings, bytes, `Decimal`, `UUID`, and the types of the module `datetime` are restored.
- So are lists, tuples, sets, dicts, `deque`, `Counter`, `OrderedDict`, and `defaultdict` with a class as its factory.
- So are Structs, dataclasses, pydantic models, named tuples and enums. Such a class must be defined at the top of a
  module, or be part of `state=`, `value=` or the input's type.

Any other undeclared class fails the call, or is read back as plain data with a warning. An object that occurs twice
comes back as two objects. State that has exactly its declared types is smaller and faster to store.

If you change `state=`, stored state is read as the new type. The program stops with `StateMismatch` if that fails, if
a class has lost a field with a stored value other than None, or if you rename a stored class that `state=` does not
declare. To find out, the first start after an edit of the processor or its earlier steps reads its whole changelog.

The functions of `migrate=` run in their order, whenever a state with their lost field is read. If the new type cannot
read a state at all, every field of that state counts as lost. A function gets declared classes as dicts, and a
declared `Decimal`, `UUID` or `date` as a string. Its result is converted to the types that `state=` declares.

Implementation:

Restores what msgpack loses of a Python value: a tuple in an untyped list, a `Counter`, the zone of a datetime.

A value is stored in msgpack and read as its declared type, so that this type may change. Where that does not give the
original back, a patch is stored with it:

    patch      {field name, string key or index: patch}, or [the name of the type that is read, a tagged value]
    tagged     None, a bool, int, float, str or bytes; or [the name of its class, what that is built from]

Reading imports nothing, and builds only the classes named here, enums and record classes.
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
    return [value.isoformat(), value.fold, value.tzinfo.key if isinstance(value.tzinfo, ZoneInfo) else None]


def _from_zoned(cls: Any, text: str, fold: int, zone: str | None) -> Any:
    value = cls.fromisoformat(text)
    return value.replace(fold=fold, tzinfo=ZoneInfo(zone) if zone else value.tzinfo)


# How to write and to read each.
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
    """`owner` names the step in messages. The classes in the `declared` types need not be at the top of a module.

    `is_for_migration`: values are read without their types, and a record that has lost a field is restored as a dict.
    """

    def __init__(self, owner: str, declared: Iterable[Any], *, is_for_migration: bool = False) -> None:
        self._is_for_migration = is_for_migration
        self._owner = owner
        self._classes = dict(_BUILT_IN)
        self._warnings = LogLimiter(logger)
        for annotation in declared:
            self._declare(annotation)
        self.declared_fields = {name for cls in self._classes.values() for name in _field_names(cls) or ()}

    def patch(self, original: Any, read: Any) -> Any:
        """What `patched` needs to turn `read` into `original`; None if they are the same."""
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
        """Where the declared type has changed since, that type applies. Raises TypeError for a class that is gone."""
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
        cls = type(value)
        if cls in _PLAIN:
            return value
        if (name := self._name(cls)) is None:
            base = next((base for base in (dict, *_COLLECTIONS) if isinstance(value, base)), None)
            return self._tagged(base(value) if base else _as_read(value))
        return [name, self._contents(value)]

    def _contents(self, value: Any) -> Any:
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
        if not isinstance(tagged, list):
            return tagged
        cls, contents = self._class(tagged[0]), tagged[1]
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
        cls, inner = get_origin(annotation) or annotation, list(get_args(annotation))
        if _is_user_class(cls) and cls.__qualname__ not in self._classes:
            self._classes[cls.__qualname__] = cls
            with suppress(NameError, TypeError):  # a class that is not found this way is named by its module
                inner += get_type_hints(cls).values()
        for argument in inner:
            self._declare(argument)

    def _name(self, cls: Any) -> str | None:
        """The name by which another process finds a class. Warns if it has none."""
        name = getattr(cls, "__qualname__", type(cls).__qualname__)
        if _BUILT_IN.get(name) is cls:
            return name
        name = f"{getattr(cls, '__module__', '')}:{name}"
        with suppress(TypeError):
            if self._class(name) is cls:
                return name
        if name not in self._warnings.logged:
            self._warnings.warn(
                "processor %s: its state uses %s, which cannot be restored, so it is read back as plain data. Declare "
                "its type in state=, or use a built-in type or a record class that is defined at the top of a module",
                *(self._owner, name),
                key=name,
            )
        return None

    def _class(self, name: str) -> Any:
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
    """Place and both values of the items or fields that may differ. None if they cannot be compared one by one."""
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
    """A TypedDict may lose a field, so an index would not do for its keys."""
    return [key if type(key) is str else index for index, key in enumerate(mapping)]


def _are_same(original: Any, read: Any) -> bool:
    """Equality alone overlooks 1 and 1.0, or two time zones. Comparing texts is faster than walking both values."""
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
    return msgspec.msgpack.decode(msgspec.msgpack.encode(value, enc_hook=write_internal))


def _is_user_class(cls: Any) -> bool:
    return isinstance(cls, type) and (issubclass(cls, Enum) or _field_names(cls) is not None)


def _field_names(cls: Any) -> Iterable[str] | None:
    """Of a Struct, dataclass, pydantic model or named tuple."""
    if issubclass(cls, msgspec.Struct):
        return tuple(cls.__struct_fields__)
    if issubclass(cls, tuple):
        return getattr(cls, "_fields", None)
    if is_model(cls):
        return tuple(cls.model_fields)
    return [field.name for field in dataclasses.fields(cls)] if dataclasses.is_dataclass(cls) else None


def _record(cls: Any, stored: dict[str, Any]) -> Any:
    """Fields that the class has lost are left out, and those that it has gained get their defaults."""
    if is_model(cls):
        return restored_model(cls, stored)
    values = {name: stored[name] for name in _field_names(cls) or () if name in stored}
    fields = getattr(cls, "__dataclass_fields__", None)
    record = cls(**{name: value for name, value in values.items() if fields is None or fields[name].init})
    for name, value in () if isinstance(record, tuple) else values.items():
        _set_field(record, name, value)  # `__post_init__` may have changed it again
    return record


def _set_field(record: Any, name: str, value: Any) -> None:
    if isinstance(record, msgspec.Struct):
        force_setattr(record, name, value)
    else:
        object.__setattr__(record, name, value)

"""Encodes states for snapshots, and rejects a state that would not decode to an exact copy.

The check is stricter than `==`. It rejects an `int` in a `float` field, a `defaultdict` declared as `dict`, and a time
with a `ZoneInfo`. It also rejects an undeclared attribute, and a list that is referenced twice. The order of sets is
not compared.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

from moldau.eventstore.errors import StoreError
from moldau.eventstore.events import read_back
from moldau.eventstore.events.typed_json import JsonMismatch, TypedJson
from moldau.eventstore.events.value_codecs import codec_of
from moldau.eventstore.states.state_types import fingerprint
from moldau.worker.class_fields import attribute_names, fields_of, is_pydantic

_EQUAL_BY_VALUE = frozenset({type(None), bool, int, str, bytes, date, timedelta, UUID})
# These types are compared by `repr`, because `==` ignores precision and the sign of zero.
_EQUAL_BY_REPR = frozenset({float, Decimal})
_MISSING = object()


class StateNotStorable(StoreError):
    """A state cannot be stored exactly. The message never quotes its values, which may be personal."""


class StateCodec:
    def __init__(self, kind: Any) -> None:
        """Raise TypeError if the state type `kind` cannot be stored."""
        self._json = TypedJson[Any](kind)
        self.decode = self._json.decode
        self.fingerprint = fingerprint(kind)

    def encode(self, state: Any) -> bytes:
        """Return a state's JSON. Raise StateNotStorable if it would not decode to an exact copy."""
        try:
            data = self._json.encode_unchecked(state)
            problem = difference(state, self.decode(data))
        except JsonMismatch as error:
            problem = str(error)
        if problem:
            raise StateNotStorable(f"the state changes when it is stored and read back: {problem}")
        return data


def difference(state: Any, copy: Any, *, widens_ints: bool = False) -> str:
    """Describe how a decoded copy differs from the original state, or return "" if there is no difference.

    Unlike `==`, this also compares types and the order of dicts, and reports shared mutable objects. With
    `widens_ints`, an `int` may come back as an equal `float` or `Decimal`, as in `total: float = 0`.
    """
    left = [("state", state, copy)]
    mutable = set[int]()
    while left:
        path, one, other = left.pop()
        kind = type(one)
        if kind is not type(other):
            if widens_ints and kind is int and type(other) in (float, Decimal) and one == other:
                continue
            actual = "nothing" if other is _MISSING else type(other).__name__
            return f"{path} is of type {kind.__name__} and comes back as {actual}"
        if kind in _EQUAL_BY_VALUE or isinstance(one, Enum) or one is _MISSING:
            same = one == other
        elif kind in _EQUAL_BY_REPR:
            same = repr(one) == repr(other)
        elif kind in (datetime, time):
            same = _clock_reading(one) == _clock_reading(other)
        else:
            if not _is_frozen(one):
                if id(one) in mutable:
                    return f"{path} is a {kind.__name__} that is referenced twice, but comes back as two objects"
                mutable.add(id(one))
            if codec_of(kind) is not None:
                same = read_back.difference(one, other) is None
            elif same := _same_shape(one, other):
                left += _members(path, one, other)
        if not same:
            return f"{path} comes back with another value"
    return ""


def _clock_reading(value: datetime | time) -> tuple[object, ...]:
    """Return the parts of a time that must survive JSON, for comparison.

    JSON keeps only a fixed offset, so a zone with daylight saving time compares as different.
    """
    fixed_offset = None if value.tzinfo is None else value.tzinfo.utcoffset(None)
    return value.isoformat(), value.fold, fixed_offset, (value.tzname() or "").removeprefix("UTC")


def _is_frozen(value: Any) -> bool:
    if (codec := codec_of(type(value))) is not None:
        return codec.frozen
    config = getattr(value, "__struct_config__", None) or getattr(value, "__dataclass_params__", None)
    if config is not None:
        return bool(config.frozen)
    return bool(value.model_config.get("frozen")) if is_pydantic(type(value)) else isinstance(value, tuple | frozenset)


def _same_shape(one: Any, other: Any) -> bool:
    """Return whether two objects of one type match, apart from members that are compared separately."""
    if isinstance(one, deque) and one.maxlen != other.maxlen:
        return False
    if isinstance(one, defaultdict) and one.default_factory != other.default_factory:
        return False
    if isinstance(one, set | frozenset | bytearray):
        return bool(one == other)
    if isinstance(one, list | tuple | dict):
        return len(one) == len(other)
    # Use `==` for an object without declared fields, because its attributes may not show its whole value.
    return fields_of(one.__class__) is not None or bool(one == other)


def _members(path: str, one: Any, other: Any) -> Iterator[tuple[str, Any, Any]]:
    """Yield the path and both values for each item and attribute of two objects."""
    if isinstance(one, set | frozenset):
        twins = {item: item for item in other}
        yield from ((f"{path}[]", item, twins[item]) for item in one)
    elif isinstance(one, list | tuple | dict):
        inner = f"{path}[]"
        yield from ((inner, *pair) for pair in zip(one, other, strict=True))
        if isinstance(one, dict):
            yield from ((inner, *pair) for pair in zip(one.values(), other.values(), strict=True))
    for name in attribute_names(one) | attribute_names(other):
        yield f"{path}.{name}", getattr(one, name, _MISSING), getattr(other, name, _MISSING)

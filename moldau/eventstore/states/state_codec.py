"""Converts states to JSON and back, and rejects a state that would not come back exactly as it is."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any
from uuid import UUID

import msgspec

from moldau.eventstore.errors import StoreError
from moldau.eventstore.states.state_types import fingerprint, is_model

_EQUAL_BY_VALUE = frozenset({type(None), bool, int, str, bytes, date, timedelta, UUID})
_EQUAL_BY_REPR = frozenset({float, Decimal, datetime, time})  # `==` ignores precision, time zones and signs of zero
_MISSING = object()


class StateNotStorable(StoreError):
    """The message never contains a value of the state, which may be personal."""


class StateCodec:
    def __init__(self, kind: Any) -> None:
        """Raises TypeError for a type that cannot be stored."""
        self.decode = msgspec.json.Decoder(kind, dec_hook=_decode_model).decode
        self.fingerprint = fingerprint(kind)

    def encode(self, state: Any) -> bytes:
        """Raises StateNotStorable."""
        try:
            data = msgspec.json.encode(state, enc_hook=_encode_model)
            problem = difference(state, self.decode(data))
        except Exception as error:
            problem = f"it does not match the declared type ({type(error).__name__})"
        if problem:
            raise StateNotStorable(f"the state does not read back as it is: {problem}")
        return data


def _encode_model(value: Any) -> Any:
    if not is_model(type(value)):
        raise TypeError(type(value).__name__)
    return msgspec.Raw(value.model_dump_json(by_alias=True, round_trip=True).encode())


def _decode_model(kind: Any, value: Any) -> Any:
    return kind.model_validate_json(msgspec.json.encode(value))


def difference(state: Any, copy: Any) -> str:
    """How a copy differs from a state; empty if it does not.

    Stricter than `==`, for which a defaultdict equals a dict, and which ignores order and shared objects.
    """
    left, mutable = [("state", state, copy)], set[int]()
    while left:
        path, one, other = left.pop()
        kind = type(one)
        if kind is not type(other):
            found = "nothing" if other is _MISSING else type(other).__name__
            return f"{path} is of type {kind.__name__} and comes back as {found}"
        if kind in _EQUAL_BY_VALUE or isinstance(one, Enum) or one is _MISSING:
            same = one == other
        elif kind in _EQUAL_BY_REPR:
            same = repr(one) == repr(other)
        else:
            if not _is_frozen(one):
                if id(one) in mutable:
                    return f"{path} is a {kind.__name__} that occurs twice, and comes back as two objects"
                mutable.add(id(one))
            same = _same_shape(one, other)
            if same:
                left += _members(path, one, other)
        if not same:
            return f"{path} comes back with another value"
    return ""


def _is_frozen(value: Any) -> bool:
    config = getattr(value, "__struct_config__", None) or getattr(value, "__dataclass_params__", None)
    if config is not None:
        return bool(config.frozen)
    return bool(value.model_config.get("frozen")) if is_model(type(value)) else isinstance(value, tuple | frozenset)


def _same_shape(one: Any, other: Any) -> bool:
    if isinstance(one, set | frozenset | bytearray):
        return bool(one == other)
    return not isinstance(one, list | tuple | dict) or len(one) == len(other)


def _members(path: str, one: Any, other: Any) -> Iterator[tuple[str, Any, Any]]:
    if isinstance(one, set | frozenset):
        twins = {each: each for each in other}
        yield from ((f"{path}[]", each, twins[each]) for each in one)
    elif isinstance(one, list | tuple | dict):
        inner = f"{path}[]"
        yield from ((inner, *pair) for pair in zip(one, other, strict=True))
        if isinstance(one, dict):
            yield from ((inner, *pair) for pair in zip(one.values(), other.values(), strict=True))
    for name in _attribute_names(one) | _attribute_names(other):
        yield f"{path}.{name}", getattr(one, name, _MISSING), getattr(other, name, _MISSING)


def _attribute_names(value: Any) -> set[str]:
    names = set(getattr(value, "__dict__", ()))
    for each in type(value).__mro__:
        slots = vars(each).get("__slots__", ())
        names.update([slots] if isinstance(slots, str) else slots)
    # A stored model has all its fields set.
    return names - {"__dict__", "__weakref__", "__orig_class__", "__pydantic_fields_set__"}

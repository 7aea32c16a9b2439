"""The states of the streams that were folded last, so that the next command needs only the events that came since.

Lives here: which states may be kept. `decide`, `evolve` and whoever loads a state may change it where it lies. So only
values that nobody can change are kept, such as frozen structs of numbers and texts, and no large ones.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple
from uuid import UUID

import msgspec

from moldau.eventstore.decider import Decider

MOST = 1000  # states
LARGEST = 1000  # values in a state; a long text counts as several

_TEXT = 64  # characters that count as one value
# Themselves only: a subclass may have attributes.
_ATOMS = frozenset({bool, int, float, Decimal, datetime, date, time, timedelta, UUID, type(None)})


class Kept(NamedTuple):
    """A state, the version that it is of, and where the log began then: a stream can be deleted and begin again."""

    state: Any
    version: int
    log_start: int


class Folded:
    """See the module."""

    def __init__(self) -> None:
        self._kept: dict[tuple[Decider[Any, Any], str], Kept] = {}  # what was used last stands last

    def get(self, decider: Decider[Any, Any], stream: str, log_start: int) -> Kept | None:
        """The newest state that was kept, if it is still one of this log."""
        try:
            kept = self._kept.get((decider, stream))
        except TypeError:  # functions that have no hash
            return None
        return kept if kept is not None and kept.log_start == log_start else None

    def touch(self, decider: Decider[Any, Any], stream: str) -> None:
        """Mark a cached state as the most recently used."""
        self._kept[decider, stream] = self._kept.pop((decider, stream))

    def put(self, decider: Decider[Any, Any], stream: str, kept: Kept) -> None:
        """Keep a state, if that can be."""
        try:
            self._kept.pop((decider, stream), None)
        except TypeError:
            return
        if not is_constant(kept.state):
            return
        self._kept[decider, stream] = kept
        if len(self._kept) > MOST:
            del self._kept[next(iter(self._kept))]


def is_constant(value: Any) -> bool:
    """Whether nobody can change a value, and it is not large."""
    left, size = [value], 0
    while left:
        value = left.pop()
        size += 1
        if type(value) in (str, bytes):
            size += len(value) // _TEXT
        elif type(value) not in _ATOMS and not isinstance(value, Enum):
            parts = _parts(value)
            if parts is None:
                return False
            left += parts
        if size + len(left) > LARGEST:
            return False
    return True


def _parts(value: Any) -> Iterable[Any] | None:
    """What a value that cannot be changed consists of; None for another one."""
    if isinstance(value, tuple | frozenset):
        return None if hasattr(value, "__dict__") else value
    if isinstance(value, msgspec.Struct) and value.__struct_config__.frozen:
        return msgspec.structs.astuple(value)
    params = getattr(type(value), "__dataclass_params__", None)
    if params is not None and params.frozen:
        fields = [getattr(value, field.name) for field in dataclasses.fields(value)]
        return [*fields, *getattr(value, "__dict__", {}).values()]
    return None

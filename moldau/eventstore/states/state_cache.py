"""An LRU cache of stream states, so that the next command needs to apply only the new events.

`decide`, `evolve` and callers of `load` may mutate a state in place. So only small, immutable states are cached, such
as frozen structs of numbers and strings.
"""

from __future__ import annotations

import dataclasses
import functools
from collections.abc import Iterable
from enum import Enum
from typing import Any, NamedTuple

import msgspec

from moldau.eventstore.decider import Decider
from moldau.eventstore.events.value_codecs import codec_of
from moldau.worker.class_fields import ATOMS

MAX_STATES = 10_000
MAX_STATE_VALUES = 1000  # A state with more values than this is not cached. A long string counts as several values.

_CHARACTERS_PER_VALUE = 64  # characters that count as one value


class CachedState(NamedTuple):
    """The state of a stream at one version.

    `basis` is an opaque token. It changes if the log may have lost events, and the cached state is then invalid.
    """

    state: Any
    version: int
    basis: object


class StateCache:
    def __init__(self) -> None:
        self._kept: dict[tuple[Decider[Any, Any], str], CachedState] = {}  # most recently used last

    def get(self, decider: Decider[Any, Any], stream: str) -> CachedState | None:
        try:
            return self._kept.get((decider, stream))
        except TypeError:  # A decider with unhashable functions is never cached.
            return None

    def touch(self, decider: Decider[Any, Any], stream: str) -> None:
        """Mark a cached state as the most recently used."""
        if (kept := self._kept.pop((decider, stream), None)) is not None:
            self._kept[decider, stream] = kept

    def put(self, decider: Decider[Any, Any], stream: str, kept: CachedState) -> bool:
        """Cache a state if it is immutable and small, and return whether it was cached."""
        try:
            self._kept.pop((decider, stream), None)
        except TypeError:
            return False
        if not is_cacheable(kept.state):
            return False
        self._kept[decider, stream] = kept
        if len(self._kept) > MAX_STATES:
            del self._kept[next(iter(self._kept))]
        return True


def is_cacheable(value: Any) -> bool:
    """Return whether a value is deeply immutable and small."""
    left = [value]
    size = 0
    while left:
        value = left.pop()
        size += 1
        if type(value) in (str, bytes):
            size += len(value) // _CHARACTERS_PER_VALUE
        elif type(value) not in ATOMS and not isinstance(value, Enum):
            parts = _members(value)
            if parts is None:
                return False
            left += parts
        if size + len(left) > MAX_STATE_VALUES:
            return False
    return True


def _members(value: Any) -> Iterable[Any] | None:
    """Return the members of an immutable container, or None for any other value."""
    if isinstance(value, tuple | frozenset):
        return None if hasattr(value, "__dict__") else value
    if isinstance(value, msgspec.Struct) and value.__struct_config__.frozen:
        return msgspec.structs.astuple(value)
    params = getattr(type(value), "__dataclass_params__", None)
    if params is not None and params.frozen:
        fields = [getattr(value, field.name) for field in dataclasses.fields(value)]
        return [*fields, *getattr(value, "__dict__", {}).values()]
    if _is_frozen_model(value.__class__):
        return [*vars(value).values(), *(value.__pydantic_extra__ or {}).items()]
    codec = codec_of(type(value))
    return () if codec is not None and codec.frozen else None


@functools.lru_cache(maxsize=1024)
def _is_frozen_model(kind: Any) -> bool:
    """Return whether a class is a frozen pydantic model without private attributes or cached properties.

    Private attributes stay assignable in a frozen model, and `model_copy` keeps outdated cached properties.
    """
    if not hasattr(kind, "__pydantic_fields_set__") or not kind.model_config.get("frozen"):
        return False
    attributes = (attribute for base in kind.__mro__ for attribute in vars(base).values())
    return not kind.__private_attributes__ and not any(
        isinstance(attribute, functools.cached_property) for attribute in attributes
    )

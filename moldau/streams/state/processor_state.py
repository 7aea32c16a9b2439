"""The state and timers of a processor's keys in a `KeyedStore`.

    "s" + key           a `KeyState` in msgpack; or 0xC1 and msgpack [that, a patch as in `exact_types`]
    "t" + time + key    empty: the key has no event-time timer before `time`
    "w" + time + key    the same for wall-clock timers
    "x" + time + key    the same for the expiry of its state

An index entry stays while timers only move to later times, which is what most records do. It is corrected when its
time has come. Each key is decoded and encoded once between two calls of `save`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from copy import copy
from itertools import islice
from typing import Any, Generic, TypeVar

import msgspec

from moldau.core.base.decoding import described
from moldau.streams.columnar.model_hooks import read_internal, write_internal
from moldau.streams.errors import StateMismatch
from moldau.streams.state.exact_types import ExactTypes
from moldau.streams.state.keyed_store import KeyedStore, key_time, time_key

S = TypeVar("S")

NEVER = 1 << 62
EVENT_TIMERS, WALL_TIMERS, EXPIRIES = _INDEXES = b"t", b"w", b"x"
_STATE, _AFTER_STATES = b"s", b"t"
_PATCHED = b"\xc1"  # no msgpack value starts with it


class KeyState(msgspec.Struct, Generic[S], array_like=True, gc=False):
    """Nothing in it refers back to it, so the garbage collector need not track it."""

    state: S | None = None
    timers: dict[str, tuple[int, int]] = {}  # the stream time at which it fires, and the time that was asked for
    wall_timers: dict[str, int] = {}
    expires: int = NEVER
    # The times of its index entries.
    timers_at: int = NEVER
    wall_timers_at: int = NEVER
    expires_at: int = NEVER


class InvalidState(Exception):
    """A function has left a state that cannot be stored, or not be read again."""


class ProcessorStates:
    """`kind`: the type of the user's state. `loaded` has the keys in use. Methods raise StateMismatch.

    `value_types`: those of the processor's records, which its state may hold too.
    """

    def __init__(self, store: KeyedStore, name: str, kind: Any, value_types: Iterable[Any] = ()) -> None:
        self._store = store
        self._name = name
        self._kind = kind
        self._scalar = kind if kind in (int, float, str, bytes, bool) else None
        self._types = ExactTypes(name, [kind, *value_types])
        self._encode = msgspec.msgpack.Encoder(enc_hook=write_internal).encode
        self._decode = msgspec.msgpack.Decoder(described(KeyState[kind]), dec_hook=read_internal).decode
        self.loaded: dict[bytes, KeyState[Any]] = {}
        self._stored: dict[bytes, tuple[bytes | None, int, int, int]] = {}
        self._accepted: dict[bytes, bytes] = {}
        for _, data in islice(store.range(_STATE, _AFTER_STATES), 1):  # most changes of the type show at the start
            self.decoded(data)

    def get(self, key: bytes) -> Any:
        """The stored state of a key, or None."""
        data = self._store.get(_STATE + key)
        return None if data is None else self.decoded(data).state

    def items(self, start: bytes, stop: bytes | None) -> Iterator[tuple[bytes, Any]]:
        """The stored states of the keys with `start <= key < stop`."""
        entries = self._store.range(_STATE + start, _AFTER_STATES if stop is None else _STATE + stop)
        return ((key[1:], state) for key, data in entries if (state := self.decoded(data).state) is not None)

    def reading(self, store: KeyedStore) -> ProcessorStates:
        """A copy for `get` and `items` from another store."""
        found = copy(self)
        found._store = store
        return found

    def load(self, keys: Iterable[bytes]) -> None:
        new = [key for key in dict.fromkeys(keys) if key not in self.loaded]
        for key, data in zip(new, self._store.get_many([_STATE + key for key in new]), strict=True):
            entry = self.loaded[key] = KeyState() if data is None else self.decoded(data)
            self._stored[key] = data, entry.timers_at, entry.wall_timers_at, entry.expires_at

    def first(self, index: bytes) -> int:
        """The first time in an index, or NEVER."""
        return next((key_time(key[1:]) for key, _ in self._store.range(index, index + time_key(NEVER))), NEVER)

    def due(self, index: bytes, time: int, most: int) -> list[tuple[int, bytes]]:
        """The first entries of an index up to `time`, as (time, key). Their keys are loaded."""
        entries = islice(self._store.range(index, index + time_key(time + 1)), most)
        found = [(key_time(each[1:]), each[9:]) for each, _ in entries]
        self.load(key for _, key in found)
        return found

    def accept(self, key: bytes) -> None:
        """Make the present state of a loaded key the one that `accepted_state` returns. Raises InvalidState."""
        self._accepted[key] = self._checked(self.loaded[key])

    def accepted_state(self, key: bytes) -> Any:
        """A copy of a loaded key's state as it was last accepted or stored."""
        data = self._accepted.get(key) or self._stored[key][0]
        return None if data is None else self.decoded(data).state

    def _checked(self, entry: KeyState[Any]) -> bytes:
        """The entry, encoded. Raises InvalidState."""
        try:
            data = self._encode(entry)
            if entry.state is not None and type(entry.state) is not self._scalar:
                patch = self._types.patch(entry.state, self._decode(data).state)
                data = data if patch is None else _PATCHED + self._encode((data, patch))
        except Exception as error:
            declared = getattr(self._kind, "__name__", self._kind)
            raise InvalidState(f"ctx.state does not fit state={declared}: {error}") from error
        return data

    def decoded(self, data: bytes) -> KeyState[Any]:
        try:
            patch = None
            if data.startswith(_PATCHED):
                data, patch = msgspec.msgpack.decode(data[1:])
            entry: KeyState[Any] = self._decode(data)
            if patch is not None:
                entry.state = self._types.patched(entry.state, patch)
        except Exception as error:  # noqa: BLE001 - a validator may raise anything
            raise StateMismatch(self._name, f"its state has another type: {error}") from None
        return entry

    def save(self) -> list[tuple[bytes, InvalidState]]:
        """Store and unload the loaded keys. Returns those that keep their earlier state, and why."""
        invalid = []
        for key, entry in self.loaded.items():
            try:
                self._save(key, entry)
            except InvalidState as error:
                invalid.append((key, error))
        self.loaded.clear()
        self._stored.clear()
        self._accepted.clear()
        return invalid

    def _save(self, key: bytes, entry: KeyState[Any]) -> None:
        if not entry.timers:
            entry.timers_at = NEVER
        wall_timers = entry.wall_timers
        entry.wall_timers_at = min(entry.wall_timers_at, *wall_timers.values()) if wall_timers else NEVER
        if entry.state is None:
            entry.expires = entry.expires_at = NEVER
        elif entry.expires < entry.expires_at:
            entry.expires_at = entry.expires
        data = None if entry.state is None and not entry.timers and not wall_timers else self._checked(entry)
        stored = self._stored[key]
        if data == stored[0]:
            return
        if data is None:
            self._store.delete(_STATE + key)
        else:
            self._store.put(_STATE + key, data)
        times = entry.timers_at, entry.wall_timers_at, entry.expires_at
        if times != stored[1:]:
            for index, old, new in zip(_INDEXES, stored[1:], times, strict=True):
                if NEVER != old != new:
                    self._store.delete(index + time_key(old) + key)
                if NEVER != new != old:
                    self._store.put(index + time_key(new) + key, b"")

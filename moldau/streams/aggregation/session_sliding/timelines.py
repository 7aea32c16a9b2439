"""Stores the state of sessions and sliding windows as msgpack, under these keys:

    Key                                  Value
    "k" + group key                      a `Timeline`, with the key's latest entries
    "p" + key_prefix(group key) + time   a page of its earlier entries, up to that time
    "c", "d" or "e" + time + group key   up to 256 timers, keyed by the earliest one. "c" timers close windows, "d"
                                         timers delete entries, and "e" timers emit early results by the clock
    "r"                                  the `Retention`
    "v", "x"                             the values of long sessions; see `long_sessions`
    "q", "Q"                             a `RowQueue` of unprocessed rows, with emit="record" or for `rows_ahead`

Most keys need only one small record. A long history is split into pages, so that an update does not rewrite all of it.
Many timers share one record, because writing a changelog record costs more than all other work for a session.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import compress
from operator import attrgetter, itemgetter
from typing import Any

import msgspec

from moldau.core.base.decoding import prepared
from moldau.streams.dsl.time_rules import Timing
from moldau.streams.state.keyed_store import KeyedStore, key_prefix, key_time, time_key
from moldau.streams.state.time_progress import FUTURE, UNKNOWN

NEVER = FUTURE
CLOSE_TIMERS = b"c"
DELETE_TIMERS = b"d"
EARLY_TIMERS = b"e"

_HEAD = b"k"
_AFTER_HEADS = b"l"
_PAGE = b"p"
_RETENTION = b"r"
_PAGE_ENTRIES = 64
_TIMERS_PER_RECORD = 256
_TIMERS_AT_ONCE = 50_000
_RETENTION_STEPS = 64


# What has been emitted for a session. Plain numbers, because an enum is far slower to encode and decode.
PENDING = 0
EMITTED_EARLY = 1
CLOSED = 2


class StoredValues(msgspec.Struct, array_like=True):
    """A reference to a session's collected values, which are stored separately once they grow large.

    `size` is their size in bytes. `states` holds the state of each aggregate that uses these values, by its position.
    """

    id: bytes
    size: int = 0
    states: dict[int, Any] = {}


class Entry(msgspec.Struct, array_like=True, gc=False):
    """The partial aggregates of one session, or of one timestamp in a sliding window.

    For sessions, an entry is the session `[start, time)`. For sliding windows, an entry aggregates the records with the
    timestamp `start`. These records are included only in windows that end at or after `time`.

    `replaces` lists the early results that must be retracted when this entry emits its next result. Each item has a
    start, an end and the encoded aggregates.
    """

    time: int
    start: int
    parts: bytes
    emitted: int = PENDING
    revision: int = 0
    replaces: tuple[tuple[int, int, bytes], ...] = ()
    values: StoredValues | None = None


class Timeline(msgspec.Struct, array_like=True, gc=False):
    """The entries of one key, ordered by time.

    `group` holds the encoded group values. It is empty if they can be decoded from the key.
    """

    entries: list[Entry]
    due: int = NEVER  # The end of the first open window. A timer for closing that window fires no later than this time.
    group: bytes = b""
    pages: list[int] = []
    changed: int = NEVER  # Windows that end at or after this time need a new early result.
    closed: int = UNKNOWN  # Sliding windows that end at or before this time have been emitted.
    revision: int = 0  # the revision number of the latest correction to a sliding window


entry_time = attrgetter("time")
_encode = msgspec.msgpack.Encoder().encode
_decode_timeline = msgspec.msgpack.Decoder(Timeline).decode
_decode_page = msgspec.msgpack.Decoder(list[Entry]).decode
_decode_timers = msgspec.msgpack.Decoder(list[tuple[int, bytes]]).decode


class Timelines:
    """A write-back cache of each key's window state (its `Timeline`).

    Callers modify the timelines from `load`, and then call `flush`.
    """

    def __init__(self, store: KeyedStore) -> None:
        self._store = store
        self._loaded: dict[bytes, tuple[Timeline, bytes | None]] = {}
        # The stored bytes of each page that `unfold` has loaded. They are kept so that unchanged pages are not written
        # again.
        self._unfolded: dict[bytes, bytes] = {}

    def load(self, keys: Sequence[bytes]) -> list[Timeline]:
        """Return each key's window state from the cache, loading it from the store if necessary."""
        loaded = self._loaded
        missing = [key for key in keys if key not in loaded]
        for key, data in zip(missing, self._store.get_many([_HEAD + key for key in missing]), strict=True):
            loaded[key] = Timeline([]) if data is None else _decode_timeline(data), data
        return [loaded[key][0] for key in keys]

    def __len__(self) -> int:
        """Return the number of loaded timelines."""
        return len(self._loaded)

    def are_new(self, keys: Sequence[bytes]) -> list[bool]:
        """Return, for each key, whether it has no window state yet. Load any existing state into the cache."""
        loaded = self._loaded
        stored = self._store.get_many([_HEAD + key for key in keys])
        for key, data in compress(zip(keys, stored, strict=True), stored):
            if key not in loaded:
                loaded[key] = _decode_timeline(data or b""), data
        return [key not in loaded for key in keys]

    def create(self, key: bytes, line: Timeline) -> None:
        """Add the window state of a key that is not in the store yet."""
        self._loaded[key] = line, None

    def unfold(self, key: bytes, line: Timeline, since: int) -> None:
        """Load a key's older entries from the store, until `line.entries` has all entries from the time `since` on."""
        earlier = []
        while line.pages and line.pages[-1] >= since:
            place = _page_key(key, line.pages.pop())
            data = self._unfolded[place] = self._store.get(place) or b""
            earlier.append(_decode_page(data))
        if earlier:
            line.entries[:0] = [entry for page in reversed(earlier) for entry in page]

    def trim(self, key: bytes, line: Timeline, until: int) -> None:
        """Delete a key's entries up to the time `until`.

        Older entries are stored in pages. A page is kept whole if any of its entries is later than `until`.
        """
        while line.pages and line.pages[0] <= until:
            self._store.delete(_page_key(key, line.pages.pop(0)))
        del line.entries[: bisect_right(line.entries, until, key=entry_time)]

    def flush(self) -> None:
        """Write the changed timelines to the store, delete the empty ones, and clear the cache."""
        store = self._store
        for key, (line, stored) in self._loaded.items():
            if len(line.entries) > 2 * _PAGE_ENTRIES:
                self._fold(key, line)
            if line.entries or line.pages:
                if (data := _encode(line)) != stored:
                    store.put(_HEAD + key, data)
            elif stored is not None:
                store.delete(_HEAD + key)
        for place in self._unfolded:
            store.delete(place)
        self._loaded = {}
        self._unfolded = {}

    def _fold(self, key: bytes, line: Timeline) -> None:
        """Move the oldest entries of a long timeline into separately stored pages."""
        entries = line.entries
        first = 0
        while len(entries) - first > 2 * _PAGE_ENTRIES:
            last = entries[first + _PAGE_ENTRIES - 1].time
            after = bisect_right(entries, last, first, key=entry_time)
            place = _page_key(key, last)
            data = _encode(entries[first:after])
            if self._unfolded.pop(place, None) != data:
                self._store.put(place, data)
            line.pages.append(last)
            first = after
        del entries[:first]

    def read(self, key: bytes, since: int) -> Timeline:
        """Return a copy of a timeline as of the last `flush`, including all entries at or after `since`."""
        data = self._store.get(_HEAD + key)
        line = Timeline([]) if data is None else _decode_timeline(data)
        pages = (self._store.get(_page_key(key, last)) for last in line.pages if last >= since)
        line.entries[:0] = [entry for page in pages if page is not None for entry in _decode_page(page)]
        return line

    def keys(self, start: bytes, stop: bytes | None) -> Iterator[bytes]:
        return (key[1:] for key, _ in self._store.range(_HEAD + start, _AFTER_HEADS if stop is None else _HEAD + stop))


def _page_key(key: bytes, last: int) -> bytes:
    return _PAGE + key_prefix(key) + time_key(last)


class KeyTimers:
    """Stored timers for keys. A timer cannot be cancelled, so the caller must check whether work is really due."""

    def __init__(self, store: KeyedStore, prefix: bytes) -> None:
        self._store = store
        self._prefix = prefix
        self.added: list[tuple[int, bytes]] = []
        self._first: int | None = None  # the time of the first stored timer, if it is known

    def first(self) -> int:
        """Return the time of the first timer, or NEVER."""
        if self._first is None:
            stored = next(self._store.range(self._prefix, self._prefix + time_key(NEVER)), None)
            self._first = NEVER if stored is None else key_time(stored[0][1:])
        return min(self._first, min(self.added)[0]) if self.added else self._first

    def take(self, time: int, most: int = _TIMERS_AT_ONCE) -> list[bytes]:
        """Remove a batch of timers that are due by `time`, and return their keys. Repeat until the list is empty."""
        if time < self.first():
            return []
        timers = self.added
        limit = len(timers) + most
        self._first = NEVER
        for place, data in self._store.range(self._prefix, self._prefix + time_key(NEVER)):
            if (first := key_time(place[1:])) > time or len(timers) >= limit:
                self._first = first
                break
            timers += _decode_timers(data)
            self._store.delete(place)
        timers.sort()
        due = bisect_right(timers, time, key=itemgetter(0))
        self.added = timers[due:]
        return list(dict.fromkeys(map(itemgetter(1), timers[:due])))

    def flush(self) -> None:
        """Write the added timers to the store, several in each record."""
        if not self.added:
            return
        self._first = self.first()
        timers = sorted(self.added)
        self.added = []
        for first in range(0, len(timers), _TIMERS_PER_RECORD):
            chunk = timers[first : first + _TIMERS_PER_RECORD]
            place = self._prefix + time_key(chunk[0][0]) + chunk[0][1]
            if (known := self._store.get(place)) is not None:
                chunk = sorted({*chunk, *_decode_timers(known)})
            self._store.put(place, _encode(chunk))


class Retention(msgspec.Struct, array_like=True):
    """Tracks which closed windows are still kept for corrections.

    The state of windows that end by `horizon` is deleted. `closed` is the latest window end that has a result.

    Closed windows that are not final may still need corrections. `revisable` is a bounded list with one item for each
    group of such windows: (wall-clock time of closing, latest window end, size in bytes).
    """

    horizon: int = UNKNOWN
    closed: int = UNKNOWN
    revisable: list[tuple[int, int, int]] = []

    @staticmethod
    def load(store: KeyedStore) -> Retention:
        data = store.get(_RETENTION)
        return Retention() if data is None else msgspec.msgpack.decode(data, type=prepared(Retention))

    def save(self, store: KeyedStore) -> None:
        store.put(_RETENTION, _encode(self))

    def add(self, now_ms: int, end: int, size: int, timing: Timing) -> None:
        """Record windows that have closed, but are not final.

        They are added to the last item of `revisable` if that item is recent and small.
        """
        if self.revisable:
            closed_ms, known_end, known_size = self.revisable[-1]
            is_recent = now_ms - closed_ms < timing.revise_ms // _RETENTION_STEPS
            if is_recent and known_size < timing.revise_bytes // _RETENTION_STEPS:
                self.revisable[-1] = closed_ms, max(end, known_end), size + known_size
                return
        self.revisable.append((now_ms, end, size))

    def advance(self, final: int, now_ms: int, timing: Timing) -> bool:
        """Expire the windows that end at or before the time `final`.

        Later windows may be kept for corrections. The oldest of them expire too, until the rest are within the
        limits of `timing`. Return whether any did.
        """
        final = self.horizon = max(self.horizon, final)
        if not self.revisable:
            return False
        self.revisable = [step for step in self.revisable if step[1] > final]
        limit_ms, limit_bytes = timing.closed_age_ms, timing.revise_bytes
        size = sum(step[2] for step in self.revisable)
        while self.revisable and (size > limit_bytes or now_ms - self.revisable[0][0] > limit_ms):
            _, end, freed = self.revisable.pop(0)
            self.horizon = max(self.horizon, end)
            size = size - freed
        self.revisable = [step for step in self.revisable if step[1] > self.horizon]
        return self.horizon > final

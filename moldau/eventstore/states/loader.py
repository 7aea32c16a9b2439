"""Loads the state of a stream: from a cached state or cached events, and the events after them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, NamedTuple, TypeVar

from moldau.eventstore.decider import Decider
from moldau.eventstore.errors import StoreError
from moldau.eventstore.logs.log import StoredEvent, StreamPage, StreamQuery
from moldau.eventstore.parts import StoreParts
from moldau.eventstore.states.event_cache import EventCache
from moldau.eventstore.states.state_cache import CachedState, StateCache
from moldau.worker.user_code import sync_result

S = TypeVar("S")


class LoadedState(NamedTuple):
    """`rebuild` returns the state again, as it was before anyone could change it.

    `page` is the last one read of the stream, and `others` answer the queries that were sent with it.
    """

    state: Any
    version: int
    rebuild: Callable[[], Any]
    page: StreamPage
    others: Sequence[StreamPage]
    generation: int


class StateLoader:
    def __init__(self, parts: StoreParts, cache_bytes: int) -> None:
        self._parts = parts
        self._states = StateCache()
        self._events = EventCache(cache_bytes)
        self._generation = 0

    async def load(
        self, decider: Decider[Any, Any], stream: str, *, id: str = "", others: Sequence[StreamQuery] = ()
    ) -> LoadedState:
        """The current state. `id` and `others` are looked up in the same request. Raises StoreError, UnknownEvent."""
        parts = self._parts
        if parts.privacy is not None:
            await parts.privacy.refresh()
        generation = self._current_generation()
        kept = self._states.get(decider, stream)
        cached = None if kept is not None else self._events.get(stream)
        known: Sequence[StoredEvent] = () if cached is None else cached.events
        base = kept or cached
        after = len(known) if kept is None else kept.version
        events, page, answers = await self._read(StreamQuery(stream, after, id=id), others)
        if base is not None and (base.log_start != page.start_offset or page.version < after):
            kept, known = None, ()
            events, page, answers = await self._read(StreamQuery(stream, id=id), others)
        if kept is not None and not events:
            state = kept.state
            self._states.touch(decider, stream)
            return LoadedState(state, page.version, lambda: state, page, answers, generation)
        stored = [*known, *events] if events else known
        replay = self._replay(decider, kept, await parts.reveal(stored))
        state = replay()
        loaded = LoadedState(state, page.version, replay, page, answers, generation)
        if self.remember(decider, stream, state, page.version, loaded):
            return loaded._replace(rebuild=lambda: state)
        if kept is None:
            self._events.put(stream, stored, page.start_offset)
        return loaded

    async def load_past(
        self, decider: Decider[Any, S], stream: str, version: int | None, time_ms: int | None
    ) -> tuple[S, int]:
        """The state at `version`, or before the first event that is later than `time_ms`."""
        events, page, _ = await self._read(StreamQuery(stream, upto=version), ())
        if version is not None and page.version < version:
            raise StoreError(f"stream {stream!r} has no version {version}: it is at version {page.version}")
        if time_ms is not None:
            events = events[: next((at for at, event in enumerate(events) if event.time_ms > time_ms), len(events))]
        return self._replay(decider, None, await self._parts.reveal(events))(), len(events)

    def remember(self, decider: Decider[Any, Any], stream: str, state: Any, version: int, origin: LoadedState) -> bool:
        """Cache a state that was derived from `origin`, if it is immutable and nobody was forgotten since."""
        if origin.generation != self._current_generation():
            return False
        return self._states.put(decider, stream, CachedState(state, version, origin.page.start_offset))

    def _current_generation(self) -> int:
        privacy = self._parts.privacy
        if privacy is not None and privacy.generation != self._generation:
            self._generation, self._states = privacy.generation, StateCache()
        return self._generation

    async def _read(
        self, query: StreamQuery, others: Sequence[StreamQuery]
    ) -> tuple[list[StoredEvent], StreamPage, Sequence[StreamPage]]:
        """All events of a query. The pages are those of the last request, which saw the last event."""
        events: list[StoredEvent] = []
        while True:
            page, *answers = await self._parts.log.read_streams([query, *others])
            last = page.version if query.upto is None else min(query.upto, page.version)
            if query.after < last:
                if not page.events or page.events[0].version != query.after + 1:
                    raise self._deleted(query.stream, page.events[0].version if page.events else last + 1)
                events += page.events
            if query.after >= last or events[-1].version >= last:
                return events, page, answers
            query = query._replace(after=events[-1].version)

    def _deleted(self, stream: str, first: int) -> StoreError:
        return StoreError(
            f"stream {stream!r} cannot be loaded: its events before version {first} were deleted from the topic "
            f"{self._parts.topic}. Restore the topic from a backup; `read` returns the remaining events"
        )

    def _replay(
        self, decider: Decider[Any, S], kept: CachedState | None, revealed: Sequence[StoredEvent]
    ) -> Callable[[], S]:
        def replay() -> S:
            state = sync_result(decider.initial(), "a decider's initial") if kept is None else kept.state
            return evolve(decider, state, self._parts.codec.decode_many(revealed))

        return replay


def evolve(decider: Decider[Any, S], state: S, events: Iterable[Any]) -> S:
    step = decider.evolve
    for event in events:
        state = step(state, event)
    return sync_result(state, "a decider's evolve")

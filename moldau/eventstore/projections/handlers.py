"""A projection's handlers by event type, and how events are passed to them."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Iterable, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Any, NamedTuple

from moldau.eventstore.records import Recorded
from moldau.worker.user_code import require_sync, sync_result

if TYPE_CHECKING:
    from sqlalchemy import Connection

    from moldau.eventstore.projections.bridges import Bridge

FAILED_EVENT = "_moldau_event"  # an attribute of a handler's exception


class Handler(NamedTuple):
    function: Callable[[Any, Any], Any]
    is_async: bool
    takes_batch: bool


class Handlers:
    def __init__(self, view: str) -> None:
        self._view = view
        self.by_type: dict[type, Handler] = {}

    def add(self, function: Callable[..., Any], events: Iterable[type], *, takes_batch: bool) -> None:
        is_async = any(map(inspect.iscoroutinefunction, (function, type(function).__call__)))
        if not is_async:
            require_sync(function, f"a handler of projection {self._view} that yields")
        handler = Handler(function, is_async, takes_batch)
        for event in events:
            if event in self.by_type:
                raise ValueError(f"projection {self._view}: {event.__name__} already has a handler")
            self.by_type[event] = handler

    def apply(self, database: Connection, events: Sequence[Recorded], bridge: Bridge | None = None) -> None:
        """Pass events to their handlers, in order. Without a bridge, an async handler raises TypeError."""
        by_type = self.by_type
        handled = [recorded for recorded in events if type(recorded.event) in by_type]
        for (function, is_async, takes_batch), run in groupby(handled, lambda each: by_type[type(each.event)]):
            same = list(run)
            calls: Sequence[Any] = [same] if takes_batch else same
            for given in calls:
                first = given[0] if takes_batch else given
                try:
                    if is_async and bridge is not None:
                        bridge.handle(function, database, given)
                    else:
                        sync_result(function(database, given), "a handler")
                except Exception as error:
                    place = "in a batch that begins at" if takes_batch else "at"
                    error.add_note(
                        f"projection {self._view}, {place} version {first.version} of stream {first.stream!r}"
                    )
                    vars(error)[FAILED_EVENT] = first
                    raise

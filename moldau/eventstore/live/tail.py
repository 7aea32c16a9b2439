"""Hands a partition's newest events to the subscribers that have caught up. There is no I/O here."""

from __future__ import annotations

from moldau.eventstore.live.pages import Place, SharedPage
from moldau.eventstore.live.subscriber import Cursor


class Tail:
    """The cursors that follow the end of a partition. None of them needs an event before `place`.

    A page costs nothing for the cursors that select none of its streams. Their own places are therefore outdated, and
    are brought up to date when they are needed.
    """

    def __init__(self, place: Place) -> None:
        self.place = place
        # Dicts serve as ordered sets. The stream None stands for all streams.
        self.cursors: dict[Cursor, None] = {}
        self._by_stream: dict[str | None, dict[Cursor, None]] = {}

    def add(self, cursor: Cursor) -> None:
        self.cursors[cursor] = None
        for stream in cursor.subscriber.streams or [None]:
            self._by_stream.setdefault(stream, {})[cursor] = None

    def update(self, cursor: Cursor) -> None:
        """Move a cursor past the pages that had no events for it. Ignore a cursor that does not follow the tail."""
        if cursor in self.cursors:
            cursor.place = cursor.place.advanced_to(self.place)

    def discard(self, cursor: Cursor) -> None:
        """Remove a cursor, and leave it at the place from which it must continue."""
        if cursor not in self.cursors:
            return
        self.update(cursor)
        del self.cursors[cursor]
        for stream in cursor.subscriber.streams or [None]:
            del self._by_stream[stream][cursor]
            if not self._by_stream[stream]:
                del self._by_stream[stream]

    def publish(self, page: SharedPage) -> None:
        """Offer the next page to the cursors that select one of its events, and remove those whose buffer is full."""
        interested = dict(self._by_stream.get(None, {})) if page.events else {}
        for stream in page.by_stream:
            interested.update(self._by_stream.get(stream, {}))
        for cursor in interested:
            if not cursor.take(page):
                self.discard(cursor)
        self.place = page.end

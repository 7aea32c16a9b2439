"""Sends the output of a blocking record search to the browser while the search runs."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

import msgspec
from starlette.concurrency import run_in_threadpool
from starlette.responses import Response, StreamingResponse

from moldau.console.errors import describe_error
from moldau.console.page import PageContext


def search_response(context: PageContext, events: Iterator[str]) -> Response:
    """Stream a search's server-sent events, until they end or the browser disconnects."""
    return StreamingResponse(in_thread(_in_slot(context, events)), media_type="text/event-stream")


def _in_slot(context: PageContext, events: Iterator[str]) -> Iterator[str]:
    """Yield events while holding one of the login's search slots. A failure becomes the event `end`."""
    with context.login.stream() as room:
        if not room:
            yield server_event("end", {"reason": "Too many searches are open: close another tab.", "complete": False})
            return
        try:
            yield from events
        except Exception as error:
            known = describe_error(error)
            if known is None:
                raise
            yield server_event("end", {"reason": known[1], "complete": False})


def server_event(name: str, data: Any) -> str:
    """Format a server-sent event. A string is sent as HTML, and any other value as JSON with `<` escaped."""
    text = data if isinstance(data, str) else msgspec.json.encode(data).decode().replace("<", "\\u003c")
    lines = "".join(f"data: {line}\n" for line in text.splitlines()) or "data:\n"
    return f"event: {name}\n{lines}\n"


async def in_thread(items: Iterator[str], *first: str) -> AsyncIterator[str]:
    """Yield the strings in `first`, then the items of a blocking iterator, which runs in the thread pool.

    The iterator is closed at the end, or when the browser disconnects.
    """

    def take() -> str | None:
        return next(items, None)

    try:
        for chunk in first:
            yield chunk
        while (item := await run_in_threadpool(take)) is not None:
            yield item
    finally:
        close: Callable[[], None] = items.close  # type: ignore[attr-defined]
        close()

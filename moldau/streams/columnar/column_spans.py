"""Passes the current span to a user's function that polars or DuckDB calls in a thread of its own.

Neither library passes context variables on, so the span is global. A lock lets one engine at a time set it.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext

from moldau.worker.tracing import Span

_lock = threading.RLock()
_spans: list[Span] = []


@contextmanager
def shared_with_threads(span: Span) -> Iterator[None]:
    """Make a span current in this thread, and in the threads that enter `shared_span`."""
    with _lock, span.current():
        _spans.append(span)
        try:
            yield
        finally:
            _spans.pop()


def shared_span() -> AbstractContextManager[None]:
    """Return a context in which the shared span is current, if there is one."""
    innermost = _spans[-1:]
    return innermost[0].current() if innermost else nullcontext()

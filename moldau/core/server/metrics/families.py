"""Formats a labelled Prometheus metric a few lines at a time, so that the event loop is never blocked long."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from moldau.core.base.batching import batched
from moldau.core.base.pending import Pending
from moldau.core.base.prometheus import Metric

LINES_PER_PIECE = 50

# A piece of a response body. A `Pending` adds no text, and pauses the response until it completes.
BodyPiece = str | Pending[Any]


def family(metric: Metric, samples: Iterable[tuple[Any, ...]]) -> Iterator[str]:
    """Yield the metric's header and its lines. A sample is a tuple of the labels and then the value.

    The event loop runs between two yields, so `samples` must not iterate over a collection that the broker changes.
    """
    yield metric.head()
    for batch in batched(samples, LINES_PER_PIECE):
        yield "".join(metric.line(value, *labels) for *labels, value in batch)

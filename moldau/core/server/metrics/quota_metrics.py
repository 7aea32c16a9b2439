"""Quota metrics, under the JMX exporter's names: each client's byte rate and throttle time.

They are read from the quota meters, so clients without a quota have no series. Idle clients have none either, so that
random client ids do not pile up.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, NamedTuple

from moldau.core.base.batching import batched
from moldau.core.metadata.security.client_quotas import FETCH, PRODUCE, REQUEST
from moldau.core.server.metrics import definitions as names

if TYPE_CHECKING:
    from moldau.core.server.quotas.client_quotas import ClientQuotaManager

LINES_PER_PIECE = 50
RESOURCES = {PRODUCE: "Produce", FETCH: "Fetch", REQUEST: "Request"}


class QuotaSample(NamedTuple):
    """One meter: its labels, bytes per second (for Request, percent of a thread), and throttle time."""

    labels: tuple[str, str, str]
    rate: float
    held_ms: float


class QuotaMetrics:
    """One scrape of the quotas. `quotas` is None if there are none or they are hidden."""

    def __init__(self, quotas: ClientQuotaManager | None, series_max: int, now_ms: int) -> None:
        self._quotas = quotas
        self._series_max = series_max
        self._now_ms = now_ms
        self.left_out = 0

    def pieces(self) -> Iterator[str]:
        lines: list[QuotaSample] = []
        meters = [] if self._quotas is None else self._quotas.meters()
        for at, ((key, user, client_id), meter) in enumerate(meters):
            if at % LINES_PER_PIECE == 0:
                yield ""
            resource = RESOURCES.get(key)
            if resource is None:
                continue
            rate, held_ms = meter.rate(self._now_ms), meter.held_ms(self._now_ms)
            if not (rate or held_ms):
                continue
            if len(lines) < self._series_max:
                lines.append(QuotaSample((resource, user or "", client_id or ""), rate, held_ms))
            else:
                self.left_out += 1
        metric = names.QUOTA_RATE
        yield metric.head()
        for some in batched([each for each in lines if each.labels[0] != RESOURCES[REQUEST]], LINES_PER_PIECE):
            yield "".join(metric.line(round(each.rate, 3), *each.labels) for each in some)
        metric = names.QUOTA_THROTTLE
        yield metric.head()
        for some in batched(lines, LINES_PER_PIECE):
            yield "".join(metric.line(round(each.held_ms, 3), *each.labels) for each in some)

"""Quota metrics, under the JMX exporter's names: each client's byte rate and throttle time.

They are read from the quota meters, so clients without a quota have no series. Idle clients have none either, so that
random client ids do not pile up.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from moldau.core.metadata.security.client_quotas import FETCH, PRODUCE, REQUEST
from moldau.core.server.metrics import definitions as names
from moldau.core.server.metrics.families import LINES_PER_PIECE, family

if TYPE_CHECKING:
    from moldau.core.server.quotas.client_quotas import ClientQuotaManager

RESOURCES = {PRODUCE: "Produce", FETCH: "Fetch", REQUEST: "Request"}


class QuotaMetrics:
    """One scrape of the quotas. `quotas` is None if there are none or they are hidden."""

    def __init__(self, quotas: ClientQuotaManager | None, series_max: int, now_ms: int) -> None:
        self._quotas = quotas
        self._series_max = series_max
        self._now_ms = now_ms
        self.left_out = 0

    def pieces(self) -> Iterator[str]:
        """Yield the byte rate and throttle time of each active client that has a quota."""
        rates: list[tuple[str, str, str, float]] = []
        throttles: list[tuple[str, str, str, float]] = []
        meters = [] if self._quotas is None else self._quotas.meters()
        for at, ((key, user, client_id), meter) in enumerate(meters):
            if at % LINES_PER_PIECE == 0:
                yield ""
            resource = RESOURCES.get(key)
            if resource is None:
                continue
            rate = meter.rate(self._now_ms)
            held_ms = meter.held_ms(self._now_ms)
            if not (rate or held_ms):
                continue
            if len(throttles) >= self._series_max:
                self.left_out += 1
                continue
            labels = (resource, user or "", client_id or "")
            throttles.append((*labels, round(held_ms, 3)))
            if key != REQUEST:  # the request quota measures time, so it has no byte rate
                rates.append((*labels, round(rate, 3)))
        yield from family(names.QUOTA_RATE, rates)
        yield from family(names.QUOTA_THROTTLE, throttles)

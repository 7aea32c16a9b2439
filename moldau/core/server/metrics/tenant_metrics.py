"""Exports each tenant's usage, limits, traffic, request time, rejections and throttle time.

Gauges are totals for the whole cluster, whereas counters cover only this broker. A tenant has series on each broker
that it has used.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, NamedTuple

from moldau.core.base.batching import batched
from moldau.core.base.prometheus import Metric
from moldau.core.server.metrics import definitions as names
from moldau.core.server.tenant_limits.usage import TenantUsage
from moldau.security.tenants.settings import LIMITS
from moldau.security.tenants.tenant import Tenant

if TYPE_CHECKING:
    from moldau.core.server.dispatch.services import BrokerServices

TENANTS_PER_PIECE = 10


class _Sample(NamedTuple):
    tenant: Tenant
    local: TenantUsage
    total: TenantUsage


# Returns the value of each series, and its labels after `tenant`.
_Series = Callable[[_Sample], list[tuple[float, tuple[str, ...]]]]


def _limits(sample: _Sample) -> dict[str, int]:
    """Return the limits that are set for a tenant, by setting name."""
    return {key: value for key, field in LIMITS.items() if (value := getattr(sample.tenant.limits, field)) is not None}


def _usage(sample: _Sample) -> list[tuple[float, tuple[str, ...]]]:
    """Return a tenant's cluster-wide usage for each kind of limit, omitting an unknown remote size."""
    unknown = "remote_storage_bytes" if sample.total.unsized_partitions else ""
    return [(getattr(sample.total, field), (key,)) for key, field in LIMITS.items() if field != unknown]


def _by_limit(sample: _Sample, counts: dict[str, int], unit: int = 1) -> list[tuple[float, tuple[str, ...]]]:
    """Return a counter's series for each of a tenant's limits.

    The counter is reported as zero while a limit has never been hit, so that Prometheus sees the first hit as an
    increase.
    """
    return [(count / unit, (key,)) for key, count in (dict.fromkeys(_limits(sample), 0) | counts).items()]


_FAMILIES: tuple[tuple[Metric, _Series], ...] = (
    (names.TENANT_SUSPENDED, lambda sample: [(int(sample.tenant.suspended), ())]),
    (names.TENANT_USAGE, _usage),
    (names.TENANT_LIMIT, lambda sample: [(value, (key,)) for key, value in _limits(sample).items()]),
    (names.TENANT_BYTES_IN, lambda sample: [(sample.local.bytes_in, ())]),
    (names.TENANT_BYTES_OUT, lambda sample: [(sample.local.bytes_out, ())]),
    (names.TENANT_REQUEST_TIME, lambda sample: [(sample.local.request_time_ns / 1e9, ())]),
    (names.TENANT_REJECTIONS, lambda sample: _by_limit(sample, sample.local.rejections)),
    (names.TENANT_THROTTLE, lambda sample: _by_limit(sample, sample.local.throttle_ms, 1000)),
)


class TenantMetrics:
    """One scrape of the tenant metrics.

    `sees` decides whether a tenant may appear. `left_out` counts the tenants beyond the configured maximum.
    """

    def __init__(self, services: BrokerServices, sees: Callable[[str], bool]) -> None:
        self._services = services
        self._tenants_max = services.config.metrics_tenants_max
        self._sees = sees
        self.left_out = 0

    def pieces(self) -> Iterator[str]:
        """Yield the metrics of the visible tenants as Prometheus text."""
        limiter = self._services.tenant_limits
        tenants = self._services.controller.image.tenants
        samples: list[_Sample] = []
        if limiter is not None and tenants:
            local = limiter.local_usage()
            shown = sorted(name for name in local if name in tenants and self._sees(name))
            self.left_out = max(0, len(shown) - self._tenants_max)
            for name in shown[: self._tenants_max]:
                samples.append(_Sample(tenants[name], local[name], limiter.cluster_usage(name)))
                if len(samples) % TENANTS_PER_PIECE == 0:
                    yield ""
        for metric, series in _FAMILIES:
            yield metric.head()
            for batch in batched(samples, TENANTS_PER_PIECE):
                yield "".join(
                    metric.line(value, sample.tenant.name, *labels)
                    for sample in batch
                    for value, labels in series(sample)
                )

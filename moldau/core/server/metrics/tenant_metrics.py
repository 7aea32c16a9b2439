"""The metrics `moldau_tenant_*` show usage, limits, traffic, request time, rejections and throttle time.

Gauges are totals of the cluster, so take their `max` over the brokers. Counters are each broker's own, so take their
`sum`. A tenant has 13 to 40 series on each broker that it has used. `moldau.metrics.tenants.max` limits the number of
such tenants.

The series appear only if `moldau.metrics.principal` has `describe` on the cluster. An operator's principal shows all
tenants, and a tenant's principal shows that tenant. The broker's totals are always included, and cover all tenants
together.

`deploy/grafana/dashboards/moldau-tenants.json` shows these series, and `deploy/alerts.yml` has two alerts:

- `MoldauTenantNearLimit` fires when a tenant has used 80% of a limit for 15 minutes.
- `MoldauTenantAtLimit` fires when a limit rejected a request in the last 10 minutes, or throttled for more than a tenth
  of that time.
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


# The value and the labels after `tenant` of each series. The first rejection must show as an increase, so every
# limit that is set has its counters from the start.
_Series = Callable[[_Sample], list[tuple[float, tuple[str, ...]]]]


def _limits(sample: _Sample) -> dict[str, int]:
    return {key: value for key, field in LIMITS.items() if (value := getattr(sample.tenant.limits, field)) is not None}


def _usage(sample: _Sample) -> list[tuple[float, tuple[str, ...]]]:
    unknown = "remote_storage_bytes" if sample.total.unsized_partitions else ""
    return [(getattr(sample.total, field), (key,)) for key, field in LIMITS.items() if field != unknown]


def _by_limit(sample: _Sample, counts: dict[str, int], unit: int = 1) -> list[tuple[float, tuple[str, ...]]]:
    return [(count / unit, (key,)) for key, count in (dict.fromkeys(_limits(sample), 0) | counts).items()]


_FAMILIES: tuple[tuple[Metric, _Series], ...] = (
    (names.TENANT_SUSPENDED, lambda each: [(int(each.tenant.suspended), ())]),
    (names.TENANT_USAGE, _usage),
    (names.TENANT_LIMIT, lambda each: [(value, (key,)) for key, value in _limits(each).items()]),
    (names.TENANT_BYTES_IN, lambda each: [(each.local.bytes_in, ())]),
    (names.TENANT_BYTES_OUT, lambda each: [(each.local.bytes_out, ())]),
    (names.TENANT_REQUEST_TIME, lambda each: [(each.local.request_time_ns / 1e9, ())]),
    (names.TENANT_REJECTIONS, lambda each: _by_limit(each, each.local.rejections)),
    (names.TENANT_THROTTLE, lambda each: _by_limit(each, each.local.throttle_ms, 1000)),
)


class TenantMetrics:
    """One scrape. `sees` says whether a tenant may appear; `left_out` counts those beyond the configured maximum."""

    def __init__(self, services: BrokerServices, sees: Callable[[str], bool]) -> None:
        self._services = services
        self._tenants_max = services.config.metrics_tenants_max
        self._sees = sees
        self.left_out = 0

    def pieces(self) -> Iterator[str]:
        limiter, tenants = self._services.tenant_limits, self._services.controller.image.tenants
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
            for some in batched(samples, TENANTS_PER_PIECE):
                yield "".join(
                    metric.line(value, each.tenant.name, *labels) for each in some for value, labels in series(each)
                )

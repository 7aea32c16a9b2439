"""Represents and adds up what a tenant uses, on one broker or in the whole cluster."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from moldau.security.tenants.settings import USAGE


class TenantUsage(msgspec.Struct, omit_defaults=True):
    """What a tenant uses on one broker or in the whole cluster.

    Counters restart at zero when a broker starts. The other fields are current values, named as in `TenantLimits`.

    Each partition is counted only by its leader. This applies to `partitions`, `storage_bytes` and
    `remote_storage_bytes`. For `storage_bytes`, the leader multiplies the size of its log by the replication factor.
    `partitions` leaves out cut topics, which have their own count.

    `rejections` and `throttle_ms` are keyed by the limit's setting, such as `max.partitions`.
    """

    partitions: int = 0
    storage_bytes: int = 0
    remote_storage_bytes: int = 0
    unsized_partitions: int = 0  # partitions whose remote size is not known yet
    connections: int = 0
    groups: int = 0
    issued_producer_ids: int = 0  # ids recently issued to idempotent producers, plus all transactional ids
    writing_producer_ids: int = 0  # ids seen in recent batches; for a cluster, the highest count of any broker
    produce_bytes_per_second: int = 0
    fetch_bytes_per_second: int = 0
    request_percentage: float = 0.0
    bytes_in: int = 0
    bytes_out: int = 0
    request_time_ns: int = 0
    rejections: dict[str, int] = {}
    throttle_ms: dict[str, int] = {}

    @property
    def producer_ids(self) -> int:
        return max(self.issued_producer_ids, self.writing_producer_ids)


def total_usage(parts: Iterable[TenantUsage]) -> TenantUsage:
    """Add up a tenant's usage on several brokers."""
    total = TenantUsage()
    for part in parts:
        total.partitions += part.partitions
        total.storage_bytes += part.storage_bytes
        total.remote_storage_bytes += part.remote_storage_bytes
        total.unsized_partitions += part.unsized_partitions
        total.connections += part.connections
        total.groups += part.groups
        total.issued_producer_ids += part.issued_producer_ids
        # Take the maximum instead of the sum, because one producer writes to several brokers with the same id.
        total.writing_producer_ids = max(total.writing_producer_ids, part.writing_producer_ids)
        total.produce_bytes_per_second += part.produce_bytes_per_second
        total.fetch_bytes_per_second += part.fetch_bytes_per_second
        total.request_percentage += part.request_percentage
        total.bytes_in += part.bytes_in
        total.bytes_out += part.bytes_out
        total.request_time_ns += part.request_time_ns
        for sums, counts in ((total.rejections, part.rejections), (total.throttle_ms, part.throttle_ms)):
            for limit, count in counts.items():
                sums[limit] = sums.get(limit, 0) + count
    return total


def usage_entries(usage: TenantUsage) -> dict[str, str]:
    """Return a tenant's usage as `usage.*` config entries. `usage.X` corresponds to the limit `max.X`."""
    values = {
        "partitions": usage.partitions,
        "storage.bytes": usage.storage_bytes,
        "remote.storage.bytes": usage.remote_storage_bytes,
        "produce.bytes.per.second": usage.produce_bytes_per_second,
        "fetch.bytes.per.second": usage.fetch_bytes_per_second,
        "request.percentage": round(usage.request_percentage, 1),
        "connections": usage.connections,
        "groups": usage.groups,
        "producer.ids": usage.producer_ids,
        "bytes.in": usage.bytes_in,
        "bytes.out": usage.bytes_out,
        "request.time.ms": usage.request_time_ns // 1_000_000,
        **{f"rejections.{limit}": count for limit, count in usage.rejections.items()},
        **{f"throttle.ms.{limit}": count for limit, count in usage.throttle_ms.items()},
    }
    if usage.unsized_partitions:
        del values["remote.storage.bytes"]
    return {USAGE + key: str(value) for key, value in values.items()}

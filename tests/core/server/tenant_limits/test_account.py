"""Accounts and the exchange of usage between brokers, on a manual clock."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import replace
from typing import Any, cast

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.tenants.limits_config import TenantLimitsConfig
from moldau.core.net.node_client import RequestFailure
from moldau.core.server.tenant_limits.account import PRODUCE, Holdings, TenantAccount
from moldau.core.server.tenant_limits.limiter import TenantLimiter
from moldau.security.tenants.tenant import Tenant, TenantLimits
from tests.support.manual_clock import ManualClock
from tests.support.metadata.images import with_brokers
from tests.support.scale import seed_range
from tests.support.wire import batches

CONFIG = TenantLimitsConfig()
PLAIN_BATCH = batches.build([b"v"])


class Disk:
    """Stands in for a broker's partitions, with three replicas each."""

    def __init__(self) -> None:
        self.stored = 0

    def measure(self, image: MetadataImage) -> dict[str, Holdings]:
        return {"red": Holdings(storage_bytes=self.stored)} if self.stored and image.tenants else {}

    def storage(self, _image: MetadataImage, _tenant: str) -> tuple[int, int]:
        return self.stored, 3


class Cluster:
    def __init__(self, limits: TenantLimits) -> None:
        self.clock = ManualClock()
        self.image = replace(with_brokers((0, 1, 2)), tenants={"red": Tenant(name="red", id="1", limits=limits)})
        self.down: set[int] = set()
        self.entries_sent = 0
        self.disks = [Disk() for _ in range(3)]
        self.limiters = [self.started(id, "first") for id in range(3)]

    def started(self, id: int, incarnation: str) -> TenantLimiter:
        disk = cast("Any", self.disks[id])
        return TenantLimiter(
            CONFIG, self.clock, _image=lambda: self.image, _meter=disk, identity=(id, incarnation), send=self._send
        )

    def _send(self, id: int, _purpose: str, request: Any, then: Callable[[Any], None], _timeout_ms: int) -> None:
        report = self.limiters[id].exchange.report(request.resources[0].resource_name)
        self.entries_sent += len(report.results[0].configs)
        then(RequestFailure.REFUSED if id in self.down else report)

    def account(self, id: int) -> TenantAccount:
        return self.limiters[id].account(self.image.tenants["red"])

    def exchange(self, rounds: int = 2) -> None:
        for _ in range(rounds):
            self.clock.advance(CONFIG.usage_interval_ms)
            for limiter in self.limiters:
                limiter.tick(self.clock.monotonic_ms())

    def produce(self, id: int, size: int) -> bool:
        account = self.account(id)
        account.begin(PRODUCE, size)
        admitted = account.admits(PLAIN_BATCH)
        self.disks[id].stored += 3 * size * admitted
        return admitted


@pytest.mark.parametrize("seed", seed_range("storage_limit_seeds", test=6, prove=200))
def test_storage_is_usable_up_to_the_limit_and_overshot_by_at_most_the_stated_amount(seed: int) -> None:
    rng = random.Random(seed)
    limit = 1_000_000
    largest = 2000
    cluster = Cluster(TenantLimits(storage_bytes=limit))
    busy = rng.sample(range(3), 1 + seed % 3)
    per_round = 10
    for _ in range(60):
        for id in busy * per_round:
            before = sum(disk.stored for disk in cluster.disks)
            assert cluster.produce(id, rng.randint(1, largest)) or before >= limit
        cluster.exchange(1)
    unreported = (len(busy) - 1) * 2 * per_round * 3 * largest
    assert limit <= sum(disk.stored for disk in cluster.disks) <= limit * 1.01 + 3 * largest + unreported
    assert cluster.account(busy[0]).batch_refusal().code == ErrorCode.POLICY_VIOLATION
    cluster.disks[busy[0]].stored = 0
    cluster.exchange()
    assert all(cluster.produce(id, 1) for id in range(3))


def test_counts_include_the_brokers_that_respond() -> None:
    cluster = Cluster(TenantLimits(connections=3))
    cluster.account(1).connections = 2
    cluster.account(2).connections = 1
    cluster.exchange()
    assert "max.connections=3" in (cluster.account(0).connection_problem() or "")
    cluster.down.add(1)
    cluster.exchange(1)
    assert cluster.account(0).connection_problem() is None
    cluster.down.clear()
    cluster.exchange(1)
    assert cluster.limiters[0].cluster_usage("red").connections == 3


def test_a_restarted_broker_does_not_charge_old_traffic() -> None:
    cluster = Cluster(TenantLimits(produce_bytes_per_second=1000))
    cluster.exchange()
    cluster.account(0)
    cluster.produce(1, 6000)
    cluster.exchange()
    assert cluster.account(0).begin(PRODUCE, 1) > 3000
    cluster.exchange(20)
    cluster.limiters[0] = cluster.started(0, "second")
    cluster.account(0)
    cluster.exchange()
    assert cluster.account(0).begin(PRODUCE, 1) == 0


def test_an_idle_tenant_is_not_reported_again_and_a_new_one_inherits_nothing() -> None:
    cluster = Cluster(TenantLimits())
    cluster.exchange()
    assert cluster.limiters[0].local_usage() == {}
    cluster.produce(1, 1000)
    cluster.exchange(20)
    sent = cluster.entries_sent
    cluster.exchange()
    assert (cluster.entries_sent, cluster.limiters[0].cluster_usage("red").bytes_in) == (sent, 1000)
    cluster.image = replace(cluster.image, tenants={"red": Tenant(name="red", id="2")})
    for limiter in cluster.limiters:
        limiter.tenants_changed()
    assert cluster.limiters[0].cluster_usage("red").bytes_in == 0


def test_a_producer_id_counts_once_for_all_brokers_and_until_it_is_unused() -> None:
    cluster = Cluster(TenantLimits(producer_ids=2))
    first, second, third = (batches.build([b"v"], batches.Producer(id, 0, 0)) for id in range(3))
    assert all(cluster.account(id).admits(first) for id in range(3))
    assert cluster.account(0).admits(second)
    assert not cluster.account(0).admits(third)
    cluster.exchange()
    assert cluster.account(2).add_producer_id(None) is not None
    for _ in range(2):
        cluster.clock.advance(CONFIG.producer_id_window_ms)
        cluster.exchange()
        assert cluster.account(0).admits(first)
    assert cluster.account(0).admits(third)
    assert not cluster.account(0).admits(second)


def test_logins_are_delayed_after_a_burst() -> None:
    account = Cluster(TenantLimits()).account(0)
    delays = [account.login() for _ in range(5000)]
    assert (delays[199], delays[299], delays[-1]) == (0, 1000, CONFIG.throttle_max_ms)

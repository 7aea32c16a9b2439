"""The pacing of a tenant's bursts, on a manual clock."""

from __future__ import annotations

import heapq
from functools import partial
from typing import Any

import pytest

from moldau.core.metadata.tenants.limits_config import TenantLimitsConfig
from moldau.core.server.quotas.client_quotas import MutationQuota
from moldau.core.server.tenant_limits.account import TenantAccount
from moldau.core.server.tenant_limits.mutations import TenantMutationQuota
from moldau.core.server.tenant_limits.pacer import NS_PER_MS, PAUSE_MAX_MS, BurstPacer
from moldau.security.tenants.tenant import Tenant, TenantLimits
from tests.support.manual_clock import ManualClock
from tests.support.virtual_cluster.timeline import Timeline, VirtualClock, VirtualLoop


def account_with(limit: int | None, burst: int = 25) -> TenantAccount:
    tenant = Tenant(name="red", id="1", limits=TenantLimits(request_percentage=limit))
    return TenantAccount(tenant, TenantLimitsConfig(burst_percentage=burst), ManualClock(), lambda: (0, 1))


@pytest.mark.parametrize("connections", [1, 20])
@pytest.mark.parametrize(("limit", "share"), [(1, 0.25), (20, 0.3), (60, 0.9), (100, 1.0)])
def test_busy_connections_share_a_pace_above_the_limit(connections: int, limit: int, share: float) -> None:
    clock = ManualClock()
    pacer = BurstPacer(clock, limit, 25)
    began_ms = clock.monotonic_ms()
    resumes = [(began_ms, connection) for connection in range(connections)]
    served = [0] * connections
    for _ in range(1000):
        due_ms, connection = heapq.heappop(resumes)
        clock.advance(max(0, due_ms - clock.monotonic_ms()) + 1)
        served[connection] += 1
        heapq.heappush(resumes, (clock.monotonic_ms() + pacer.charge(NS_PER_MS), connection))
    assert 1000 / (clock.monotonic_ms() - began_ms) == pytest.approx(share, rel=0.05)
    assert min(served) > max(served) / 2


def paced_loop() -> tuple[Timeline, Any, BurstPacer]:
    timeline = Timeline()
    clock = VirtualClock(timeline, 1, 0)
    return timeline, VirtualLoop(timeline, clock), BurstPacer(clock, 10, 25)


@pytest.mark.parametrize(("cost_ns", "gap_ms"), [(0, 0), (NS_PER_MS * 3 // 4, 3)])
def test_queued_connections_resume_in_order_at_the_pace(cost_ns: int, gap_ms: int) -> None:
    timeline, loop, pacer = paced_loop()
    resumed: dict[int, float] = {}

    def resume(connection: int) -> None:
        resumed[connection] = timeline.now_ms
        loop.call_soon(pacer.charge, cost_ns)  # its request is read in the next iteration

    for connection in range(200):
        pacer.enqueue(loop, partial(resume, connection))
    timeline.run(1000)
    assert list(resumed) == list(range(200))
    assert list(resumed.values()) == pytest.approx([gap_ms * connection for connection in resumed], abs=4)


def test_charges_from_outside_the_queue_cannot_stop_it() -> None:
    timeline, loop, pacer = paced_loop()
    for at_ms in range(0, 1000, 10):
        timeline.after(at_ms, pacer.charge, 1000 * NS_PER_MS)
    timeline.run(0)
    must_wait: list[bool] = []
    for _ in range(3):
        pacer.enqueue(loop, lambda: must_wait.append(pacer.is_pausing))
    timeline.run(3 * PAUSE_MAX_MS + 1)
    assert must_wait == [False] * 3
    assert pacer.is_pausing


def test_light_use_never_pauses_and_saves_nothing_up() -> None:
    clock = ManualClock()
    pacer = BurstPacer(clock, 20, 25)
    for _ in range(1000):
        assert pacer.charge(NS_PER_MS // 5) == 0
        clock.advance(1)
    assert pacer.charge(2 * NS_PER_MS) > 0


def test_a_pause_is_bounded() -> None:
    assert BurstPacer(ManualClock(), 20, 25).charge(10_000 * NS_PER_MS) == PAUSE_MAX_MS


@pytest.mark.parametrize(("limit", "burst", "delays"), [(10, 25, 10), (None, 25, 1), (10, 100, 1)])
def test_simultaneous_logins_are_spread_only_with_pacing(limit: int | None, burst: int, delays: int) -> None:
    account = account_with(limit, burst)
    assert len({account.login() for _ in range(10)}) == delays


def test_partitions_are_charged_before_their_logs_are_opened() -> None:
    account = account_with(10)
    quota = TenantMutationQuota(account, MutationQuota(None, 0, 0, strict=True), 0, strict=True)
    assert quota.admit(100) is None
    assert quota.wait_ms == 0
    assert account.pacer is not None
    assert account.pacer.charge(0) >= 20

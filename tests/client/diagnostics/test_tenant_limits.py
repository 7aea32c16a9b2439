"""Which limit of a tenant is named for an error."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from moldau.client.admin.tenants import TenantDescription
from moldau.client.config import Connection
from moldau.client.diagnostics import tenant_limits

RATE = "max.produce.bytes.per.second"


@pytest.mark.parametrize("throttle_ms", [0, 9000])
def test_a_timeout_names_the_produce_rate_only_if_it_has_throttled(
    monkeypatch: pytest.MonkeyPatch, throttle_ms: int
) -> None:
    tenant = TenantDescription("red", {RATE: "40000"}, {f"throttle.ms.{RATE}": str(throttle_ms)})
    monkeypatch.setattr(tenant_limits, "BrokerPool", nullcontext)
    monkeypatch.setattr(tenant_limits, "own_tenant", lambda _: "red")
    monkeypatch.setattr(tenant_limits, "describe_tenant", lambda *_: tenant)
    note = tenant_limits.limit_note(Connection.build("localhost:1", ""), "Local: Message timed out")
    assert (RATE in note) is bool(throttle_ms)

"""The log says when the limit on remote storage lacks the sizes of partitions."""

import logging

import pytest

from moldau.core.metadata.tenants.limits_config import TenantLimitsConfig
from moldau.core.server.tenant_limits.account import Holdings, TenantAccount
from moldau.security.tenants.tenant import Tenant, TenantLimits
from tests.support.manual_clock import ManualClock


@pytest.mark.parametrize(
    ("limit", "unsized_s", "levels"),
    [(1000, 60, ["WARNING", "INFO"] * 2), (1000, 2, []), (None, 60, [])],
    ids=["outages", "ordinary starts", "no limit"],
)
def test_a_limit_that_stays_unapplied_is_logged_once_for_each_outage(caplog, limit, unsized_s, levels):
    clock = ManualClock()
    tenant = Tenant(name="red", id="1", limits=TenantLimits(remote_storage_bytes=limit))
    account = TenantAccount(tenant, TenantLimitsConfig(), clock, lambda: (0, 1))
    with caplog.at_level(logging.INFO, "moldau.tenants"):
        for unsized in ([3] * unsized_s + [0] * 10) * 2:
            clock.advance(1000)
            account.measured(Holdings(unsized_partitions=unsized), clock.monotonic_ms())
    assert [record.levelname for record in caplog.records] == levels
    assert ("tenant red can exceed max.remote.storage.bytes=1000: 3 of" in caplog.text) == bool(levels)

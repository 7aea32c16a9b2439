"""The names of tenants."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.security.tenants.settings import tenant_from
from moldau.security.tenants.tenant import Tenant, owner_of, tenant_name_problem, tenant_of_principal

RED = Tenant(name="red")
REDDER = Tenant(name="red-er")
TENANTS = {"red": RED, "red-er": REDDER}


@given(st.text("red-./_:*", max_size=10))
def test_a_stored_name_has_one_owner_and_maps_back(name: str) -> None:
    for tenant, other in ((RED, REDDER), (REDDER, RED)):
        stored = tenant.stored_topic(name)
        principal = tenant.stored_principal(f"User:{name}")
        assert (tenant.own_topic(stored), other.own_topic(stored)) == (name, None)
        assert (tenant.own_principal(principal), other.own_principal(principal)) == (f"User:{name}", None)
        assert owner_of(TENANTS, stored) is tenant_of_principal(TENANTS, principal) is tenant


def test_other_names_have_no_tenant() -> None:
    assert [owner_of(TENANTS, name) for name in ("red", "red_orders", "green.orders")] == [None] * 3
    assert [tenant_of_principal(TENANTS, name) for name in ("User:red", "User:kafka/host")] == [None] * 2


@pytest.mark.parametrize("name", ["", "a.b", "a_b", "a/b", "-a", "Red", "red\n", "a" * 33])
def test_names_that_could_overlap_are_invalid(name: str) -> None:
    assert tenant_name_problem(name)


def test_settings_become_limits_and_shared_topics() -> None:
    blue = tenant_from("blue", {"max.partitions": "5", "topic.max.retention.ms": "9", "share.theirs": "red.orders"})
    assert (blue.limits.partitions, blue.limits.groups) == (5, None)
    assert blue.limits.topic_bounds == {"retention.ms": (None, 9)}
    assert (blue.stored_topic("theirs"), blue.own_topic("red.orders")) == ("red.orders", "theirs")
    assert blue.own_topic("red.other") is None

"""Statuses of the balancer, for the tests of what shows them."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from moldau.core.placement.status import BalancerStatus, BrokerLoad, MoveStatus

GB = 10**9
BROKERS = [
    BrokerLoad(1, "eu-west-1a", "active", False, 1200, 400, 850 * GB, 12_000_000, 1000 * GB, 860 * GB),
    BrokerLoad(2, "eu-west-1b", "active", False, 10, 0, 0, 0),
    BrokerLoad(3, "eu-west-1c", "down", False, 1200, 0, heal_in_ms=600_000),
]


def move(**changes: Any) -> MoveStatus:
    reason = "the disk of broker 1 is 86 % full"
    return replace(MoveStatus("orders", 0, (1,), (2,), "running", "disk", reason, 2 * GB, GB, 0), **changes)


def status(**changes: Any) -> BalancerStatus:
    return replace(
        BalancerStatus(True, "idle", "nothing needs to move", BROKERS, [], [], 0, 0, 0, [], [], []), **changes
    )

"""Statuses of the balancer, for the tests of what shows them."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from moldau.core.placement.status import BalancerStatus, BrokerLoad, MoveStatus

GB = 10**9
BROKERS = [
    BrokerLoad(
        id=1,
        rack="eu-west-1a",
        state="active",
        in_maintenance=False,
        replicas=1200,
        leaders=400,
        bytes=850 * GB,
        traffic=12_000_000,
        disk_bytes=1000 * GB,
        used_bytes=860 * GB,
    ),
    BrokerLoad(
        id=2, rack="eu-west-1b", state="active", in_maintenance=False, replicas=10, leaders=0, bytes=0, traffic=0
    ),
    BrokerLoad(
        id=3, rack="eu-west-1c", state="down", in_maintenance=False, replicas=1200, leaders=0, heal_in_ms=600_000
    ),
]


def move(**changes: Any) -> MoveStatus:
    reason = "the disk of broker 1 is 86 % full"
    return replace(
        MoveStatus(
            topic="orders",
            partition=0,
            before=(1,),
            after=(2,),
            state="running",
            goal="disk",
            reason=reason,
            bytes=2 * GB,
            bytes_left=GB,
            started_ms=0,
        ),
        **changes,
    )


def status(**changes: Any) -> BalancerStatus:
    return replace(
        BalancerStatus(
            enabled=True,
            state="idle",
            summary="nothing needs to move",
            brokers=BROKERS,
            running=[],
            planned=[],
            planned_count=0,
            bytes_left=0,
            seconds_left=0,
            past=[],
            problems=[],
            notes=[],
        ),
        **changes,
    )

"""The settings of the balancer. `reassign plan` uses the same tolerances."""

from __future__ import annotations

from dataclasses import dataclass

from moldau.core.base.options import CLUSTER_WIDE, INT_MAX, LONG_MAX, MIB, int32_option, option
from moldau.core.placement.model import Tolerances

ENABLE = "moldau.balancer.enable"
MAINTENANCE = "moldau.balancer.maintenance.nodes"
THROTTLE = "moldau.balancer.throttle.bytes.per.second"

INTERNAL_REPLICAS = 3
_INTERNAL_TOPICS = (
    "_*",
    "*._*",
    "*connect-configs",
    "*connect-offsets",
    "*connect-status",
    "*-changelog",
    "*-repartition",
    "*-program-manifest",
    "*-query-key",
)


def _node_ids_problem(text: str) -> str | None:
    is_valid = text.isascii() and text.isdigit() and len(text) <= 10 and int(text) <= INT_MAX
    return None if is_valid else "it must be a list of node ids"


@dataclass(frozen=True, slots=True, kw_only=True)
class BalancerConfig:
    enabled: bool = option(
        ENABLE,
        False,
        update=CLUSTER_WIDE,
        doc="Whether the active controller moves replicas by itself. Moves that have started always finish.",
    )
    interval_ms: int = int32_option(
        "moldau.balancer.interval.ms", 30_000, at_least=100, update=CLUSTER_WIDE, doc="How often the balancer plans."
    )
    heal_after_ms: int = option(
        "moldau.balancer.heal.after.ms",
        900_000,
        at_least=0,
        at_most=LONG_MAX,
        update=CLUSTER_WIDE,
        doc="The balancer replaces the replicas of a broker that has been down for this long.",
    )
    down_percent_max: int = int32_option(
        "moldau.balancer.max.down.percent",
        50,
        at_least=1,
        at_most=100,
        update=CLUSTER_WIDE,
        doc="The balancer pauses while at least this share of the brokers is down, because a network split is likely.",
    )
    maintenance_nodes: tuple[str, ...] = option(
        MAINTENANCE,
        (),
        check=lambda ids: next(filter(None, map(_node_ids_problem, ids)), None),
        update=CLUSTER_WIDE,
        doc="The balancer pauses while a node is listed here. `moldau cluster maintenance` changes the list.",
    )
    disk_percent_max: int = int32_option(
        "moldau.balancer.max.disk.percent",
        80,
        at_least=10,
        at_most=95,
        update=CLUSTER_WIDE,
        doc="Replicas move off a broker whose disks are fuller than this, to brokers that stay 5 percentage points "
        "below this limit. New partitions avoid a full broker even while the balancer is off.",
    )
    replica_tolerance: int = int32_option(
        "moldau.balancer.tolerance.replicas",
        1,
        at_least=1,
        update=CLUSTER_WIDE,
        doc="The allowed difference between brokers in the number of replicas of one topic.",
    )
    load_tolerance_percent: int = int32_option(
        "moldau.balancer.tolerance.percent",
        10,
        at_least=1,
        update=CLUSTER_WIDE,
        doc="How far a broker's bytes, traffic and number of replicas may be from the mean.",
    )
    tolerance_bytes: int = option(
        "moldau.balancer.tolerance.bytes",
        MIB,
        at_least=1,
        at_most=LONG_MAX,
        update=CLUSTER_WIDE,
        doc="A distance from the mean that is always allowed: in stored bytes, or in bytes produced per ten seconds.",
    )
    traffic_window_ms: int = int32_option(
        "moldau.balancer.traffic.window.ms",
        300_000,
        at_least=1000,
        update=CLUSTER_WIDE,
        doc="A partition's traffic is its produce rate, averaged over about this time.",
    )
    cooldown_ms: int = option(
        "moldau.balancer.cooldown.ms",
        3_600_000,
        at_least=0,
        at_most=LONG_MAX,
        update=CLUSTER_WIDE,
        doc="For this long after a balancing move, a partition neither moves back nor moves to balance bytes or "
        "traffic. After an operator's reassignment or cancellation, it moves only if one of its brokers is gone.",
    )
    excluded_topics: tuple[str, ...] = option(
        "moldau.balancer.excluded.topics",
        (),
        update=CLUSTER_WIDE,
        doc="The balancer moves replicas of these topics only if their broker is gone. `*` matches any text.",
    )
    internal_topics: tuple[str, ...] = option(
        "moldau.balancer.internal.topics",
        _INTERNAL_TOPICS,
        update=CLUSTER_WIDE,
        doc="Topics that the balancer raises to three replicas as the cluster grows. `*` matches any text. The "
        "coordinators' topics are raised to their configured replication factors instead.",
    )
    throttle_bytes_per_second: int = option(
        THROTTLE,
        20 * MIB,
        at_least=1,
        at_most=LONG_MAX // 2,
        update=CLUSTER_WIDE,
        doc="The limit for each broker's sending and receiving of moved replicas. The produce rate of the moving "
        "partitions is added, so that they can catch up.",
    )
    moves_max: int = int32_option(
        "moldau.balancer.max.moves",
        50,
        at_least=1,
        update=CLUSTER_WIDE,
        doc="How many partitions the balancer copies at once. Moves that replace lost replicas do not wait for moves "
        "that relieve full disks or grow internal topics, so up to twice as many moves can run.",
    )
    broker_moves_max: int = int32_option(
        "moldau.balancer.max.moves.per.broker",
        10,
        at_least=1,
        update=CLUSTER_WIDE,
        doc="How many partitions the balancer copies to one broker at once. Replacing lost replicas can exceed this "
        "limit: see moldau.balancer.max.moves.",
    )

    def tolerances(self, *, evens_out: bool = True) -> Tolerances:
        """Return the balancer's limits for disk usage and for imbalance between brokers."""
        return Tolerances(
            self.disk_percent_max / 100,
            self.replica_tolerance,
            self.load_tolerance_percent / 100,
            self.tolerance_bytes,
            evens_out,
        )

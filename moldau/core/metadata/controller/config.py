"""Configuration of the active controller: broker sessions, automatic leader elections and new mirrors."""

from __future__ import annotations

from dataclasses import dataclass

from moldau.core.base.options import LONG_MAX, int32_option, option


@dataclass(frozen=True, slots=True, kw_only=True)
class ControllerConfig:
    session_timeout_ms: int = int32_option(
        "broker.session.timeout.ms",
        9000,
        at_least=1,
        doc="A broker that sends no heartbeat for this long is fenced: its partitions get other leaders. "
        "A broker that hangs loses its leaderships earlier, after moldau.broker.silence.max.ms.",
    )
    silence_max_ms: int = int32_option(
        "moldau.broker.silence.max.ms",
        2800,
        at_least=0,
        doc="Leadership moves away from a broker that sends no heartbeat for this long and does not respond to a "
        "probe. The broker is not fenced until its session expires. 0: wait for the session timeout.",
    )
    recovery_wait_ms: int = int32_option(
        "moldau.leader.recovery.wait.ms",
        30_000,
        at_least=0,
        doc="If all eligible replicas of a partition have crashed, the replica with the longest log becomes leader. "
        "This is how long to wait for replicas that are still down. 0: compare only the running replicas.",
    )
    mirrors_protect_tenants: bool = option(
        "moldau.mirror.protect.local.tenants",
        False,
        doc="Whether new mirrors leave out the source's grants on the cluster, on all groups and on all transactional "
        "ids, while this cluster has tenants that the source lacks. Existing mirrors do not change.",
    )
    rebalances_leaders: bool = option(
        "auto.leader.rebalance.enable",
        True,
        doc="Whether leadership returns to the preferred replicas automatically.",
    )
    rebalance_interval_s: int = int32_option(
        "leader.imbalance.check.interval.seconds",
        300,
        at_least=1,
        doc="How often the controller looks for partitions that are not led by their preferred leaders.",
    )
    unclean_interval_ms: int = option(
        "unclean.leader.election.interval.ms",
        300_000,
        at_least=1,
        at_most=LONG_MAX,
        doc="How often the controller looks for partitions without a leader whose topics allow an unclean election.",
    )

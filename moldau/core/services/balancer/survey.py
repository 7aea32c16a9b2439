"""Turns the metadata into the planner's input, and decides whether to pause. It does no I/O."""

from __future__ import annotations

import fnmatch
import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

import msgspec

from moldau.core.base.errors import some_of
from moldau.core.base.quantities import count_text
from moldau.core.metadata.image.metadata_image import (
    NO_LEADER,
    MetadataImage,
    MoveState,
    PartitionImage,
    ResourceType,
    TopicImage,
)
from moldau.core.metadata.topics.placement_constraints import moldau_configs, supporting_brokers
from moldau.core.placement.config import INTERNAL_REPLICAS, BalancerConfig
from moldau.core.placement.model import Broker, BrokerState, Mobility, Partition
from moldau.core.protocol.messages.broker_heartbeat import BrokerLoadReport
from moldau.core.services.balancer.plan_job import PlanJob
from moldau.security.tenants.tenant import owner_of

PARTITIONS_PER_SLICE = 500  # The scan pauses after this many partitions, which take about two milliseconds.


@dataclass(slots=True)
class Survey:
    """One scan of all partitions, which yields the planner's input and the problems to report.

    `states` and `reports` are keyed by broker id. `factors` holds the configured replication factors of the
    coordinators' topics. `side_by_side` means that the brokers of a rack share a machine, so a second replica in that
    rack adds no safety.
    """

    image: MetadataImage
    config: BalancerConfig
    states: Mapping[int, BrokerState]
    reports: Mapping[int, BrokerLoadReport]
    factors: Mapping[str, int]
    side_by_side: bool
    wall_ms: int
    holders: set[int] = field(default_factory=set)  # the brokers that have replicas
    # For each broker that is gone, the number of its partitions without a leader.
    stranded: Counter[int] = field(default_factory=Counter)
    # For each broker that is gone, the number of its partitions without a leader and without a running replica.
    lost: Counter[int] = field(default_factory=Counter)
    # For each broker that is gone: the partitions that an operator is moving to it.
    blocked: dict[int, list[str]] = field(default_factory=dict)
    # The number of partitions that may not move yet. A cooldown follows an operator's reassignment or a cancelled move.
    held_back: int = 0
    short_tenants: set[str] = field(default_factory=set)  # tenants whose internal topics have too few replicas
    _chunks: list[bytes] = field(default_factory=list)

    def scan(self) -> Iterator[None]:
        """Read all partitions, and yield regularly so that the event loop can run."""
        config = self.config
        excluded = _matcher(config.excluded_topics)
        internal = _matcher(config.internal_topics)
        own_topics = {report.own_topic for report in self.reports.values()}
        able = [self.image.brokers[id] for id, state in self.states.items() if state is BrokerState.ACTIVE]
        places = len({(broker.rack or broker.id) if self.side_by_side else broker.id for broker in able})
        rows: list[Partition] = []
        for topic in self.image.topics_by_id.values():
            is_fixed = topic.name in own_topics or bool(excluded.fullmatch(topic.name))
            wanted = self.factors.get(topic.name, INTERNAL_REPLICAS if internal.fullmatch(topic.name) else 0)
            tenant = owner_of(self.image.tenants, topic.name) if wanted else None
            if tenant is not None and tenant.limits.storage_bytes is not None:
                if any(len(state.replicas) < min(wanted, places) for state in topic.partitions):
                    self.short_tenants.add(tenant.name)
                wanted = 0  # more replicas could exhaust the tenant's storage limit and stop its writes
            hosts = self._hosts(topic)
            for index, state in enumerate(topic.partitions):
                rows.append(self._partition(topic.name, index, state, hosts, min(wanted, places), is_fixed=is_fixed))
                if len(rows) == PARTITIONS_PER_SLICE:
                    self._chunks.append(msgspec.msgpack.encode(rows))
                    rows = []
                    yield
        self._chunks.append(msgspec.msgpack.encode(rows))

    def _hosts(self, topic: TopicImage) -> tuple[int, ...] | None:
        """Return the brokers that support the topic's settings, or None if all brokers do."""
        settings = self.image.config(ResourceType.TOPIC, topic.name)
        if not moldau_configs(settings):
            return None
        hosts = tuple(broker.id for broker in supporting_brokers(self.image, settings))
        return hosts if len(hosts) < len(self.image.brokers) else None

    def _partition(
        self,
        topic: str,
        index: int,
        state: PartitionImage,
        hosts: tuple[int, ...] | None,
        factor: int,
        *,
        is_fixed: bool,
    ) -> Partition:
        """Describe a partition for the planner, including how freely it may be moved.

        Also record the partition if it has no leader or its reassignment is blocked.
        """
        self.holders.update(state.replicas)
        replicas = tuple(id for id in state.replicas if id not in state.removing)
        move = state.last_move
        mobility = Mobility.LOAD
        avoided: tuple[int, ...] = ()
        if state.leader == NO_LEADER:
            gone = self._gone(state.replicas)
            self.stranded.update(gone)
            if all(self.states.get(id, BrokerState.GONE) > BrokerState.CORDONED for id in state.replicas):
                self.lost.update(gone)
        if state.adding and not state.is_balancing:
            for id in self._gone(state.adding):
                self.blocked.setdefault(id, []).append(f"{topic}-{index}")
        if state.leader == NO_LEADER or state.adding or state.removing:
            mobility = Mobility.NONE
        elif is_fixed or len(state.isr) < len(replicas):
            mobility = Mobility.REQUIRED
        elif move is not None and self.wall_ms < move.started_ms + self.config.cooldown_ms:
            if move.state is MoveState.CANCELLED or move.is_pinned:
                mobility = Mobility.REQUIRED
                self.held_back += 1
            else:
                avoided = tuple(id for id, at_ms in move.departures if self.wall_ms < at_ms + self.config.cooldown_ms)
                mobility = Mobility.COUNTS if avoided else Mobility.LOAD
        raised = factor if factor > len(replicas) and not is_fixed else 0
        return Partition(
            topic,
            index,
            replicas,
            size=0,
            traffic=move.traffic if move else 0,
            mobility=mobility,
            factor=raised,
            hosts=hosts,
            avoided=avoided,
        )

    def _gone(self, brokers: Iterable[int]) -> list[int]:
        return [id for id in brokers if self.states.get(id, BrokerState.GONE) is BrokerState.GONE]

    # After the scan

    def job(self, *, evens_out: bool) -> bytes:
        """Return the encoded input of `run_job`. `evens_out` allows moves that only balance the load."""
        brokers = []
        for id, state in self.states.items():
            report = self.reports.get(id) or BrokerLoadReport()
            rack = self.image.brokers[id].rack or ""
            space = (report.disk_bytes, report.used_bytes, report.deleted_bytes, report.disks)
            brokers.append(Broker(id, rack, state, *space))
        job = PlanJob(
            self.config.tolerances(evens_out=evens_out and not self._with_replicas(BrokerState.DOWN)),
            brokers,
            {id: report.replicas for id, report in self.reports.items()},
            {topic.name: topic.id for topic in self.image.topics_by_id.values()},
            self._chunks,
        )
        return msgspec.msgpack.encode(job)

    def pause(self) -> str | None:
        """Return the reason why no move may start, or None if moves are allowed."""
        if nodes := self.config.maintenance_nodes:
            return f"maintenance of node {', '.join(nodes)}. End it with `moldau cluster maintenance {nodes[0]} --end`"
        down = self._with_replicas(BrokerState.DOWN) + self._with_replicas(BrokerState.GONE)
        total = len(down) + sum(state <= BrokerState.CORDONED for state in self.states.values())
        if down and total > 1 and 100 * len(down) >= self.config.down_percent_max * total:
            return (
                f"{len(down)} of {total} brokers are down, so a network split is likely. "
                "`moldau cluster leave ID` removes a broker that is lost"
            )
        return None

    def problems(self) -> list[str]:
        """Return messages about full disks and lost brokers that need an operator's action."""
        electable = [
            f"broker {id} is gone, and {count} of its partitions have no leader to copy from. Bring it back, or accept "
            "the loss with `moldau cluster elect --unclean`"
            for id, count in sorted((self.stranded - self.lost).items())
        ]
        lost = [
            f"broker {id} is gone, and {count} of its partitions have no leader and no running replica. Bring it "
            f"back. If its data is lost, delete the affected topics, or start an empty node with node.id={id}. If "
            "that node does not become their leader, run `moldau cluster elect --unclean`"
            for id, count in sorted(self.lost.items())
        ]
        blocked = [
            f"broker {id} is gone, so an operator's reassignment of {some_of(names)} cannot finish. Bring it back, or "
            "run `moldau reassign cancel`"
            for id, names in sorted(self.blocked.items())
        ]
        full = [
            f"the disk of broker {id} is full, so the broker counts as {state.name.lower()}. Free or add disk space"
            for id, state in sorted(self.states.items())
            if state in (BrokerState.DOWN, BrokerState.GONE) and _is_full(self.reports.get(id))
        ]
        return full + electable + lost + blocked

    def notes(self) -> list[str]:
        """Return messages that explain what the balancer deliberately leaves unchanged."""
        notes = [f"load is not evened out while broker {id} is down" for id in self._with_replicas(BrokerState.DOWN)]
        if self.held_back:
            notes.append(
                f"the balancer leaves {count_text(self.held_back, 'partition')} alone after an operator's "
                "reassignment or a cancelled move, until moldau.balancer.cooldown.ms has passed"
            )
        if self.short_tenants:
            notes.append(
                "the balancer adds no replicas to the internal topics of tenants with a storage limit: "
                f"{some_of(sorted(self.short_tenants))}. Use `moldau reassign plan --replication-factor`"
            )
        return notes

    def _with_replicas(self, wanted: BrokerState) -> list[int]:
        """Return the ids of the brokers that are in the given state and hold replicas."""
        return sorted(id for id, state in self.states.items() if state is wanted and id in self.holders)


def _is_full(report: BrokerLoadReport | None) -> bool:
    return report is not None and 0 < report.disk_bytes <= report.used_bytes


def _matcher(patterns: Iterable[str]) -> re.Pattern[str]:
    return re.compile("|".join(map(fnmatch.translate, patterns)))

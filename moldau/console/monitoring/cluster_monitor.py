"""Polls a cluster's state with one login's permissions, and keeps the trends of the last day.

A poll sends a few requests to each broker, regardless of the number of topics and groups.
"""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

from moldau.client.admin.log_dirs import LogDirDescription, directories_in, log_dirs_response
from moldau.client.admin.metadata import ClusterState, cluster_state
from moldau.client.admin.offsets import partition_offsets
from moldau.client.admin.quorum import LEADERLESS, QuorumInfo, quorum_state, visible_quorum
from moldau.client.consumer.record_counts import MeterKey, RecordMeter
from moldau.client.diagnostics.mirror_health import may_see_mirrors, mirror_documents
from moldau.client.diagnostics.remote_health import RemoteProblem, grouped_problems
from moldau.client.diagnostics.replica_health import DamagedReplica, damaged_on
from moldau.client.errors import Unreachable
from moldau.client.groups.group_admin import all_groups
from moldau.client.groups.in_flight import InFlight
from moldau.client.groups.lag import GroupLag, LagReader
from moldau.client.model import LATEST, is_authorized
from moldau.client.net.broker_pool import BrokerPool
from moldau.console.auth.cache import CachedValue
from moldau.console.auth.sessions import ClusterLogin
from moldau.console.monitoring.internal_topics import all_internal_topics
from moldau.console.monitoring.trends import TimeSeries, Trends
from moldau.core.base.errors import KafkaError
from moldau.security.acl import AclOperation

Clock = Callable[[], float]

# Disks and the quorum change slowly, so they are polled less often.
SLOW_S = 30.0
# Limits the cost of polling while no page is open. The interval is then at least SHARE times the duration of the last
# poll.
SHARE = 25

KEY = "watch"


class TopicRate(NamedTuple):
    """The records per second that a topic received since the last poll."""

    name: str
    per_s: float


@dataclass(frozen=True)
class ClusterSnapshot:
    """The result of one poll. `directories` and `quorum` are None if the user may not describe them.

    `silent` maps each broker whose groups could not be read to the error. `internal` names the internal topics.
    """

    at_ms: int
    state: ClusterState
    groups: Mapping[str, GroupLag]
    silent: Mapping[int, str]
    directories: tuple[LogDirDescription, ...] | None
    quorum: QuorumInfo | None
    rates: tuple[TopicRate, ...]
    internal: frozenset[str] = frozenset()
    in_flight: Mapping[str, InFlight] = field(default_factory=dict)  # by share group name
    remote_problems: tuple[RemoteProblem, ...] = ()
    mirrors: tuple[Mapping[str, Any], ...] = ()  # the status documents, if the user may see mirrors
    damaged: tuple[DamagedReplica, ...] = ()
    is_leaderless: bool = False  # whether `quorum` is None because no controller is active

    @property
    def records_per_s(self) -> float:
        """The records per second that are written to all topics except the internal ones."""
        return sum(rate.per_s for rate in self.rates if rate.name not in self.internal)


class ClusterMonitor:
    """Polls a cluster for one login and keeps its trends.

    Polls run one at a time, and threads may share the results.
    """

    def __init__(self, now: Clock = time.time, *, in_tenant: bool = False) -> None:
        self._in_tenant = in_tenant
        self._now = now
        self._lock = threading.Lock()
        self._lag = LagReader()
        self._meter = RecordMeter()
        self._written: Mapping[MeterKey, int] = {}
        self._written_at = 0.0
        self._slow_at = 0.0
        self._directories: tuple[LogDirDescription, ...] | None = None
        self._remote_problems: tuple[RemoteProblem, ...] = ()
        self._quorum: QuorumInfo | None = None
        self._damaged: tuple[DamagedReplica, ...] = ()
        self._looked_at = 0.0
        self._took_s = 0.0
        self.groups = Trends(2)  # lag in records and in seconds
        self.disks = Trends(1)  # free bytes, by broker and path
        self.rate = TimeSeries(1)  # records produced per second

    def is_due(self) -> bool:
        """Return whether a background poll is due. The slower the last poll was, the longer the pause."""
        return self._now() - self._looked_at >= SHARE * self._took_s

    def poll(self, brokers: BrokerPool) -> ClusterSnapshot:
        """Take a snapshot of the cluster and add it to the trends.

        Raise Unreachable, LoginFailed or KafkaError on failure.
        """
        with self._lock:
            began_s = self._now()
            brokers.refresh()
            state = cluster_state(brokers)
            groups = all_groups(brokers)
            lag = self._lag.read(brokers, state.leaders, groups.groups, int(began_s * 1000), state.topics)
            internal = frozenset(all_internal_topics(state.topics, groups.groups))
            rates = self._rates(brokers, state, began_s)
            sees_configs = may_see_mirrors(state, in_tenant=self._in_tenant)  # damage needs the same right
            if began_s - self._slow_at >= SLOW_S:
                self._slow_at = began_s
                # Send no request that would be denied and written to the audit log.
                may_describe = is_authorized(state.operations, AclOperation.DESCRIBE)
                self._directories, self._remote_problems = _storage(brokers) if may_describe else (None, ())
                sees_quorum = may_describe and not self._in_tenant
                self._quorum = visible_quorum(partial(quorum_state, brokers)) if sees_quorum else None
                self._damaged = tuple(damaged_on(brokers)) if sees_configs else ()
            snapshot = ClusterSnapshot(
                at_ms=int(began_s * 1000),
                state=state,
                groups=lag,
                silent=groups.silent,
                directories=self._directories,
                quorum=None if self._quorum is LEADERLESS else self._quorum,
                rates=tuple(rates),
                internal=internal,
                in_flight=groups.in_flight,
                remote_problems=self._remote_problems,
                mirrors=tuple(mirror_documents(brokers)) if sees_configs else (),
                damaged=self._damaged,
                is_leaderless=self._quorum is LEADERLESS,
            )
            self._remember(snapshot, began_s)
            self._looked_at = self._now()
            self._took_s = self._looked_at - began_s
            return snapshot

    def _rates(self, brokers: BrokerPool, state: ClusterState, now_s: float) -> list[TopicRate]:
        """Return the rates of the topics that received records since the last poll, the busiest first."""
        ends = partition_offsets(brokers, state.leaders, state.leaders, LATEST)
        written = self._meter.advance(brokers, state.topics, {("", key): end for key, end in ends.items()})
        added = Counter[str]()
        for name, total in written.items():
            added[name[1][0]] += total - self._written.get(name, 0)
        passed_s = now_s - self._written_at
        self._written = written
        self._written_at = now_s
        rates = [TopicRate(topic, records / passed_s) for topic, records in added.items() if records and passed_s > 0]
        return sorted(rates, key=lambda rate: -rate.per_s)

    def _remember(self, seen: ClusterSnapshot, now_s: float) -> None:
        """Add a snapshot's lags, free disk space and record rate to the trends."""
        unknown = float("nan")
        behind = {
            name: (float(lag.records), unknown if (seconds := lag.seconds(seen.at_ms)) is None else seconds)
            for name, lag in seen.groups.items()
        }
        self.groups.add(now_s, behind)
        if seen.directories is not None:
            left = {disk_name(disk): (float(disk.usable_bytes),) for disk in seen.directories if disk.usable_bytes >= 0}
            self.disks.add(now_s, left)
        self.rate.add(now_s, seen.records_per_s)


def disk_name(directory: LogDirDescription) -> str:
    """Return the key of a log directory in the disk trends."""
    return f"{directory.broker}:{directory.path}"


def _storage(brokers: BrokerPool) -> tuple[tuple[LogDirDescription, ...] | None, tuple[RemoteProblem, ...]]:
    """Return the brokers' log directories (None if the request is rejected) and their tiered storage problems."""
    responses = {}
    for node_id in sorted(brokers.nodes()):
        try:
            responses[node_id] = log_dirs_response(brokers.node(node_id))
        except Unreachable:
            continue  # skip this broker; another health check reports that it is down
        except KafkaError:
            return None, ()
    directories = (
        log_dir for node_id, response in responses.items() for log_dir in directories_in(node_id, response.results)
    )
    return tuple(directories), tuple(grouped_problems(responses))


def monitor_of(login: ClusterLogin) -> ClusterMonitor:
    watch: ClusterMonitor = login.store.setdefault(KEY, ClusterMonitor(in_tenant=bool(login.tenant)))
    return watch


def latest_snapshot(login: ClusterLogin) -> CachedValue[ClusterSnapshot]:
    """Return the login's latest cluster snapshot with its age, and poll again if it is old."""
    return login.cached_with_brokers(KEY, monitor_of(login).poll)


def is_allowed_on_cluster(login: ClusterLogin, operation: AclOperation) -> bool:
    """Return whether the login may perform a cluster operation, without sending a request.

    The answer comes from the cached snapshot. If there is no snapshot yet, return True.
    """
    known: ClusterSnapshot | None = login.known(KEY)
    return known is None or is_authorized(known.state.operations, operation)

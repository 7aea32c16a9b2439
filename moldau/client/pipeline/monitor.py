"""Samples a cluster and its connectors, programs and projections, and returns the pipeline graph.

Committed offsets are read before end offsets. In the opposite order, a consumer that is behind could appear to have no
lag.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

from moldau.client.admin.configs import mirrored_among
from moldau.client.admin.metadata import ClusterState, cluster_state
from moldau.client.config import Connection
from moldau.client.connect_rest import ConnectClient
from moldau.client.consumer.record_counts import RecordMeter
from moldau.client.diagnostics.mirror_health import may_see_mirrors, mirror_documents
from moldau.client.groups.group_admin import all_groups
from moldau.client.groups.lag import SINK_GROUP_PREFIX
from moldau.client.net.broker_pool import BrokerPool
from moldau.client.pipeline.builder import PipelineSample, build_graph, metered_offsets, read_offsets
from moldau.client.pipeline.discovery import discover_programs, topics_of
from moldau.client.pipeline.health import HealthTracker
from moldau.client.pipeline.model import (
    HEALTH_TIMEOUT_MS,
    NodeKind,
    NodeState,
    PipelineGraph,
    PipelineNode,
    Unread,
)
from moldau.client.pipeline.parts import ConnectPoller, PartAddress, PartPoller, R
from moldau.client.pipeline.rates import RateTracker
from moldau.client.pipeline.read_lag import ExtentReader, LogExtents
from moldau.client.pipeline.reports import ProgramReport, ProjectionReport, SubscriptionReport
from moldau.core.base.errors import KafkaError, MoldauError

TIMEOUT_S = 2.0  # the timeout of each request
_THREADS_MAX = 16

_Addresses = Mapping[str, str] | Sequence[PartAddress]


def empty_sample() -> PipelineSample:
    return PipelineSample(ClusterState(id="", controller=-1, brokers=(), topics=()))


def _inputs_of_absent_parts(sample: PipelineSample) -> set[str]:
    """Return the topics of the programs and sinks whose groups have no members."""
    programs = discover_programs(sample.groups, (topic.name for topic in sample.cluster.topics))
    groups = (group for name, group in sample.groups.items() if name in programs or name.startswith(SINK_GROUP_PREFIX))
    return {topic for group in groups if not group.members for topic in topics_of(group)}


class PipelineMonitor:
    """Samples a pipeline with one user's login, and tracks rates and health between samples. It is not thread-safe.

    `programs`, `projections` and `subscriptions` map node names to URLs. An invalid URL raises ConfigError.
    `status_dir` is the directory in which failed processes leave their last reports. `in_tenant` says that
    the login belongs to a tenant, even if its name does not show that.

    `sample` calls `with_parts`, `with_cluster` and `graph` in turn. A caller that runs these steps with its own
    `BrokerPool` need not call `close`.
    """

    def __init__(
        self,
        connection: Connection,
        connect_url: str | None = None,
        programs: _Addresses = (),
        projections: _Addresses = (),
        subscriptions: _Addresses = (),
        *,
        health_timeout_ms: int = HEALTH_TIMEOUT_MS,
        status_dir: str | None = None,
        in_tenant: bool = False,
        timeout_s: float = TIMEOUT_S,
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        """Set up status polling for a pipeline's connectors, stream programs, projections and subscriptions."""
        settings = connection.settings

        def pollers(addresses: _Addresses, kind: type[R]) -> list[PartPoller[R]]:
            listed = map(PartAddress._make, addresses.items()) if isinstance(addresses, Mapping) else addresses
            return [PartPoller(address, kind, settings, timeout_s, status_dir) for address in listed]

        self._connect = ConnectPoller(ConnectClient(connect_url, settings, timeout_s)) if connect_url else None
        self._programs = pollers(programs, ProgramReport)
        self._projections = pollers(projections, ProjectionReport)
        self._subscriptions = pollers(subscriptions, SubscriptionReport)
        self._new_program = partial(
            PartPoller, kind=ProgramReport, settings=settings, timeout_s=timeout_s, status_dir=status_dir
        )
        self._found_programs: dict[PartAddress, PartPoller[ProgramReport]] = {}
        self._health = HealthTracker(health_timeout_ms)
        self._now = now
        self._in_tenant = in_tenant or bool(connection.tenant)
        self._extents = ExtentReader()
        self._meter = RecordMeter()
        self._rates = RateTracker()
        self._connection = connection.with_timeout_at_most(timeout_s)
        self._brokers = BrokerPool(self._connection)
        self._last = empty_sample()

    def also_poll(self, programs: Sequence[PartAddress]) -> None:
        """Poll these programs besides the configured ones, instead of those of the previous call."""
        known = self._found_programs
        self._found_programs = {address: known.get(address) or self._new_program(address) for address in programs}

    def with_parts(self, sample: PipelineSample) -> PipelineSample:
        """Return the sample with fresh reports from Connect, programs, projections and subscriptions.

        They are polled in parallel, so several hanging processes cost only one timeout.
        """
        with ThreadPoolExecutor(_THREADS_MAX, "pipeline") as threads:
            connect = self._connect and threads.submit(self._connect.poll)
            programs = [threads.submit(poller.poll) for poller in (*self._programs, *self._found_programs.values())]
            projections = [threads.submit(poller.poll) for poller in self._projections]
            subscriptions = [threads.submit(poller.poll) for poller in self._subscriptions]
        return replace(
            sample,
            connect=connect.result() if connect else None,
            programs=[status.result() for status in programs],
            projections=[status.result() for status in projections],
            subscriptions=[status.result() for status in subscriptions],
        )

    def with_cluster(self, sample: PipelineSample, brokers: BrokerPool) -> PipelineSample:
        """Return the sample with fresh topics, groups and offsets.

        Raise Unreachable, LoginFailed or KafkaError on failure.
        """
        brokers.refresh()
        result = all_groups(brokers)
        problems = [f"the groups of broker {node} are missing: {why}" for node, why in result.silent.items()]
        problems += [
            f"the offsets of share group {name} are missing: {group.offsets_problem}"
            for name, group in result.groups.items()
            if group.offsets_problem
        ]
        sample = replace(
            sample,
            cluster=cluster_state(brokers),
            groups=result.groups,
            in_flight=result.in_flight,
            problems=problems,
            unread={Unread.GROUPS} if problems else set(),
        )
        sample = self._with_mirrors(sample, brokers)
        sample = replace(sample, extents=self._extents.read(brokers, sample.cluster, read_offsets(sample)))
        return replace(sample, passed=self._meter.advance(brokers, sample.cluster.topics, metered_offsets(sample)))

    def _with_mirrors(self, sample: PipelineSample, brokers: BrokerPool) -> PipelineSample:
        """Return the sample with the mirrors' status and topics, as far as the user may see them."""
        try:
            if may_see_mirrors(sample.cluster, in_tenant=self._in_tenant):
                mirrors = mirror_documents(brokers)
                mirrored = {row["topic"] for mirror in mirrors for row in mirror["topics"]}
                return replace(sample, mirrors=mirrors, mirrored=mirrored)
            return replace(sample, mirrors=(), mirrored=mirrored_among(brokers, _inputs_of_absent_parts(sample)))
        except KafkaError as error:
            problems = [*sample.problems, f"the mirrors cannot be read: {error}"]
            return replace(sample, mirrors=(), problems=problems, unread={*sample.unread, Unread.MIRRORS})

    def graph(self, sample: PipelineSample) -> PipelineGraph:
        """Build the graph of a sample, and add the sample to the history from which rates and health are derived."""
        now_s = self._now()
        graph = build_graph(sample, lambda key, count: self._rates.rate(key, count, now_s))
        return self._health.assess(graph, time.time_ns() // 1_000_000)

    def sample(self, services: Sequence[PipelineNode] = ()) -> PipelineGraph:
        """Take a sample and return the current graph.

        Anything unreachable is listed in the graph's `problems`. If the cluster is unreachable, every lag is None.
        """
        sample = self.with_parts(replace(self._last, services=services))
        try:
            self._last = self.with_cluster(sample, self._brokers)
        except (MoldauError, OSError) as error:
            self._brokers.close()
            self._brokers = BrokerPool(self._connection)
            stale = replace(
                sample,
                extents=LogExtents(),
                problems=[f"the cluster cannot be read: {error}"],
                unread={Unread.CLUSTER},
                mirrors=(),
            )
            graph = self.graph(stale)
            nodes = (
                replace(node, state=NodeState.UNREACHABLE) if node.kind is NodeKind.TOPIC else node
                for node in graph.nodes
            )
            return replace(graph, nodes=tuple(nodes))
        return self.graph(self._last)

    def close(self) -> None:
        self._brokers.close()

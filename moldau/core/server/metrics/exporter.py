"""Generates the `/metrics` response in Prometheus' text format.

Values are read from the components that already keep them. The response is generated in small pieces, each taking a
fraction of a millisecond. The broker thus keeps serving clients during a scrape of ten thousand partitions. The values
of one scrape are not from a single instant.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

from moldau.core.base.batching import batched
from moldau.core.base.errors import ErrorCode
from moldau.core.base.prometheus import Metric
from moldau.core.metadata.image.metadata_image import NO_LEADER, PartitionImage, TopicImage
from moldau.core.quorum.raft import RaftRole
from moldau.core.replication.append.conditional_log import ConditionalLog
from moldau.core.replication.partition import Partition
from moldau.core.server.dispatch.counters import EventLoopMeter, FetchCounters, TopicFetchCounters, quantiles
from moldau.core.server.metrics import (
    balancer_metrics,
    disk_metrics,
    group_metrics,
    process_metrics,
    quota_metrics,
    remote_metrics,
    tenant_metrics,
    tls_metrics,
)
from moldau.core.server.metrics import definitions as names
from moldau.core.server.metrics.families import BodyPiece, family
from moldau.core.server.metrics.lag_seconds import LagSecondsMetrics
from moldau.core.server.metrics.late_transactions import LateTransactions
from moldau.core.server.metrics.leader_offsets import EARLIEST, LATEST, LeaderOffsets
from moldau.core.server.metrics.mirror_metrics import MirrorMetrics
from moldau.core.server.metrics.share_metrics import ShareMetrics
from moldau.security.acl import CLUSTER_NAME, AclResourceType
from moldau.security.tenants.tenant import tenant_of_principal

if TYPE_CHECKING:
    from moldau.core.server.dispatch.services import BrokerServices
    from moldau.core.server.network.connections import ConnectionManager
    from moldau.core.server.network.tls_listeners import TlsListeners

# Generating this many lines takes about a tenth of a millisecond.
LINES_PER_PIECE = 100
QUANTILES = (0.5, 0.75, 0.95, 0.98, 0.99, 0.999)  # the same quantiles that Kafka reports
RUNNING, STOPPING = 3, 6  # values of Kafka's BrokerState

FETCH = 1
PRODUCE = 0

PartitionWithImage = tuple[Partition, PartitionImage]
NameFilter = Callable[[AclResourceType, str], bool]  # whether a resource's name may appear in the metrics


@dataclass(slots=True)
class LostPartitionCounts:
    """Keeps a partition's counter values after this broker loses its leadership.

    Otherwise the exported totals would decrease.
    """

    totals: Counter[str] = field(default_factory=Counter)  # by metric name
    topics: dict[bytes, Counter[str]] = field(default_factory=dict)  # by topic id and metric name
    failures: Counter[int] = field(default_factory=Counter)


@dataclass(slots=True)
class MetricSources:
    services: BrokerServices
    connections: ConnectionManager
    disk: disk_metrics.DiskMetrics
    loop: EventLoopMeter
    process: process_metrics.ProcessMetrics
    tls: TlsListeners


class MetricsExporter:
    """Generates a broker's metrics as Prometheus text.

    `partitions_max` limits the per-partition series. `sees` decides which topic and group names may appear.
    """

    def __init__(self, sources: MetricSources, partitions_max: int, sees: NameFilter) -> None:
        self._sources = sources
        self._partitions_max = partitions_max
        self._sees = sees
        self._gone = LostPartitionCounts()
        services = sources.services
        self._leaders = LeaderOffsets(services.replicas, services.clock, lambda: services.controller.image)
        self._share_starts, self._share_ends = (
            LeaderOffsets(services.replicas, services.clock, lambda: services.controller.image, which)
            for which in (EARLIEST, LATEST)
        )
        self._ages = LagSecondsMetrics(self._leaders)
        self._late_transactions = LateTransactions()

    def lost(self, partition: Partition) -> None:
        """Save a partition's counter values when this broker stops leading it. Totals must not decrease."""
        gone = self._gone
        existing = self._sources.services.controller.image.topics_by_id
        counts = {metric.name: read(partition) for metric, read in APPENDED}
        gone.totals.update(counts)
        gone.topics.setdefault(partition.topic_id, Counter()).update(counts)
        if len(gone.topics) > 2 * len(existing):  # forget deleted topics
            gone.topics = {id: kept for id, kept in gone.topics.items() if id in existing}
        if partition.failures:
            gone.failures.update(partition.failures)
        fetches = self._sources.connections.table.counts.get(FETCH)
        if isinstance(fetches, FetchCounters):
            fetches.forget(partition.topic)
            fetches.forget(partition.topic_id)

    def pieces(self) -> Iterator[BodyPiece]:
        """Yield the whole `/metrics` response in pieces. An empty piece only lets the event loop run."""
        yield from self._broker()
        yield from self._requests()
        led: list[PartitionWithImage] = []
        yield from self._look_up(led)
        hidden: set[str] = set()
        for batch in batched(list(self._sources.services.replicas.by_name), LINES_PER_PIECE):
            hidden.update(name for name in batch if not self._sees(AclResourceType.TOPIC, name))
            yield ""
        yield from self._topics([partition for partition, _ in led], hidden)
        led = [pair for pair in led if pair[0].topic not in hidden]
        left_out = max(0, len(led) - self._partitions_max)
        yield from partition_lines(led[: self._partitions_max])
        yield from append_key_lines(led[: self._partitions_max])
        services = self._sources.services
        groups = group_metrics.GroupMetrics(services, self._leaders, self._partitions_max, self._sees)
        yield from groups.pieces()
        yield from self._ages.pieces(groups.positions, services.clock.wall_ms())
        shares = ShareMetrics(services, self._share_starts, self._share_ends, self._partitions_max, self._sees)
        yield from shares.pieces()
        left_out += shares.left_out
        # For a tenant's user, a permission on the cluster covers only that tenant.
        tenant = tenant_of_principal(services.controller.image.tenants, services.config.metrics_principal)
        sees_cluster = self._sees(AclResourceType.CLUSTER, CLUSTER_NAME)
        tenants = tenant_metrics.TenantMetrics(
            services, lambda name: sees_cluster and (tenant is None or name == tenant.name)
        )
        yield from tenants.pieces()
        shown = services.quotas if sees_cluster and tenant is None else None
        clients = quota_metrics.QuotaMetrics(shown, self._partitions_max, services.clock.monotonic_ms())
        yield from clients.pieces()
        yield names.SERIES_LEFT_OUT.alone(left_out + groups.left_out + clients.left_out + tenants.left_out)
        yield from self._transactions()
        yield from balancer_metrics.pieces(services.balancer)
        mirrors = MirrorMetrics(partial(self._sees, AclResourceType.TOPIC))
        yield from mirrors.pieces(services.mirrors, shows_names=sees_cluster and tenant is None)
        yield from remote_metrics.pieces(services.remote, hidden)
        yield from self._sources.disk.pieces()
        yield from self._sources.process.pieces()
        yield from tls_metrics.pieces(self._sources.tls)

    # -- the broker

    def _transactions(self) -> Iterator[str]:
        """Yield the metrics of the transaction coordinator and of overdue transactions."""
        services = self._sources.services
        coordinator = services.transactions
        now_ms = services.clock.monotonic_ms()
        yield from family(names.TRANSACTIONS, list(coordinator.counts().items()))
        yield names.TRANSACTION_ENDS.alone(coordinator.pending_marker_count)
        yield from self._late_transactions.pieces(services.replicas.all(), coordinator.config.timeout_max_ms, now_ms)

    def _broker(self) -> Iterator[str]:
        """Yield the metrics of the cluster, this broker's state and the metadata quorum."""
        controller = self._sources.services.controller
        image = controller.image
        live = len(image.live_brokers())
        quorum = controller.quorum
        topics = image.topics_by_name.values()
        yield names.BROKERS.alone(live)
        places = [
            (broker.id, place) for broker in image.live_brokers() for place in list(broker.endpoints.values())[:1]
        ]
        yield from family(names.BROKER_INFO, [(id, f"{place.host}:{place.port}", 1) for id, place in places])
        yield names.BROKER_STATE.alone(STOPPING if self._sources.connections.quiescing else RUNNING)
        yield names.ACTIVE_CONTROLLERS.alone(int(quorum.leading))
        yield names.ACTIVE_BROKERS.alone(live)
        yield names.FENCED_BROKERS.alone(len(image.brokers) - live)
        yield names.GLOBAL_TOPICS.alone(len(topics))
        yield names.GLOBAL_PARTITIONS.alone(sum(len(topic.partitions) for topic in topics))
        yield names.UNCLEAN_ELECTIONS.alone(controller.writer.unclean_elections)
        peers = self._sources.services.replicas.peers
        yield names.ISR_SHRINKS.alone(0 if peers is None else peers.changes.shrinks)
        yield names.ISR_EXPANDS.alone(0 if peers is None else peers.changes.expansions)
        yield names.APPLIED.alone(image.offset)
        yield names.COMMITTED.alone(image.offset)
        role = quorum.raft.role
        state = role.value if quorum.raft.votes or role is not RaftRole.FOLLOWER else "observer"
        yield names.RAFT_STATE.head() + names.RAFT_STATE.line(1, state)
        yield names.RAFT_VOTERS.alone(len(quorum.voters.voters))
        yield names.RAFT_EPOCH.alone(quorum.epoch)
        yield names.RAFT_LEADER.alone(quorum.leader_id)
        yield names.RAFT_VOTE.alone(quorum.me.id if role is RaftRole.LEADER else quorum.raft.election.voted_id)
        yield names.RAFT_HIGH_WATERMARK.alone(quorum.high_watermark)
        yield names.RAFT_LOG_END.alone(quorum.end_offset)
        now_ms = self._sources.services.clock.monotonic_ms()
        yield names.RAFT_COMMIT_TIME.alone(round(quorum.commit_ms.average(now_ms), 3))
        yield names.RAFT_APPENDS.alone(round(quorum.appended.per_second(now_ms), 3))

    def _requests(self) -> Iterator[str]:
        """Yield the metrics of connections, requests, the audit log, fetch sessions and the event loop."""
        connections = self._sources.connections
        yield from family(names.CONNECTIONS, sorted(connections.by_listener().items()))
        yield names.CONNECTIONS_CREATED.alone(connections.accepted)
        yield names.CONNECTIONS_REFUSED.alone(connections.refused)
        yield names.RECEIVE_BYTES.alone(connections.pool.budget.used)
        yield names.SEND_BYTES.alone(connections.send_budget.used)
        trail = self._sources.services.audit
        yield names.AUDIT_EVENTS.alone(0 if trail is None else trail.events)
        yield names.AUDIT_LOST.alone(0 if trail is None else trail.lost)
        yield names.AUDIT_WAITING.alone(0 if trail is None else trail.waiting_bytes)
        sessions = self._sources.services.fetch_sessions
        yield names.FETCH_SESSIONS.alone(len(sessions))
        yield names.FETCH_SESSION_PARTITIONS.alone(sessions.partitions)
        yield names.FETCH_SESSION_EVICTIONS.alone(sessions.evictions)
        endpoints = [endpoint for _, endpoint in sorted(connections.table.ready.items())]
        requests = [(endpoint.api.name, endpoint.version, endpoint.requests) for endpoint in endpoints]
        yield from family(names.REQUESTS, requests)
        metric = names.ERRORS
        yield metric.head()
        for key, counts in sorted(connections.table.counts.items()):
            codes = self._produce_errors() if key == PRODUCE else counts.errors
            api = connections.table.apis[key].name
            yield "".join(metric.line(count, api, ErrorCode(code).name) for code, count in sorted(codes.items()))
        by_api: Counter[str] = Counter()
        for api, _, count in requests:
            by_api[api] += count
        yield from family(names.TOTAL_TIME_COUNT, by_api.items())
        metric = names.TOTAL_TIME
        yield metric.head()
        for key, counts in sorted(connections.table.counts.items()):
            samples = zip(QUANTILES, quantiles(counts.times, QUANTILES), strict=False)
            api = connections.table.apis[key].name
            yield "".join(metric.line(value, api, part) for part, value in samples)
        loop = self._sources.loop
        yield names.HANDLER_IDLE.alone(loop.idle)
        yield names.NETWORK_IDLE.alone(loop.idle)
        yield names.LOOP_BUSY.alone(loop.busy_s)
        yield loop.lag.text(names.LOOP_LAG)

    def _produce_errors(self) -> dict[int, int]:
        """Return the Produce error counts by code, including deleted and unknown partitions."""
        replicas = self._sources.services.replicas
        total = Counter(self._gone.failures)
        for failures in [replicas.failures, *(part.failures for part in replicas.all() if part.failures)]:
            total.update(failures)
        return total

    # -- topics and partitions

    def _look_up(self, led: list[PartitionWithImage]) -> Iterator[str]:
        """Collect the partitions led here into `led`, and yield the partition health gauges."""
        image = self._sources.services.controller.image
        partitions = self._sources.services.replicas.all()
        behind = too_few = just_enough = offline = 0
        for batch in batched(partitions, LINES_PER_PIECE):
            for partition in batch:
                state = image.partition(partition.topic, partition.index)
                if state is not None:
                    pair = (partition, state)
                    led.append(pair)
                    behind += under_replicated(pair)
                    too_few += under_min_isr(pair)
                    just_enough += at_min_isr(pair)
                    offline += partition.log.offline
            yield ""
        offline += sum(
            state.leader == NO_LEADER for topic in image.topics_by_name.values() for state in topic.partitions
        )
        yield names.PARTITION_COUNT.alone(len(led) + len(self._sources.services.replicas.followed))
        yield names.LEADER_COUNT.alone(len(led))
        yield names.UNDER_REPLICATED.alone(behind)
        yield names.UNDER_MIN_ISR.alone(too_few)
        yield names.AT_MIN_ISR.alone(just_enough)
        yield names.OFFLINE_PARTITIONS.alone(offline)

    def _topics(self, partitions: list[Partition], hidden: Collection[str]) -> Iterator[str]:
        """Yield the per-topic traffic metrics. `hidden` topics count only in the totals."""
        topics: dict[str, list[Partition]] = {}
        for partition in partitions:
            topics.setdefault(partition.topic, []).append(partition)
        yield ""
        for metric, read in APPENDED:
            yield from self._appended(metric, read, topics, hidden)
        yield from self._fetched(topics, hidden)
        services = self._sources.services
        known = services.controller.image.topics_by_name
        shown = (known[topic] for topic in topics if topic in known and topic not in hidden)
        yield from family(names.TOPIC_PARTITIONS, partition_counts(shown, services.config.node_id))

    def _appended(
        self,
        metric: Metric,
        read: Callable[[Partition], int],
        topics: dict[str, list[Partition]],
        hidden: Collection[str],
    ) -> Iterator[str]:
        """Yield one counter of appends for each topic, including the partitions that this broker led earlier."""
        gone = self._gone
        name = metric.name
        total = gone.totals[name]
        if metric in (names.PRODUCES, names.FAILED_PRODUCES):
            total += sum(self._sources.services.replicas.failures.values())
        # Read both before the first yield, so that a partition that is lost during the scrape counts exactly once.
        closed = {part for parts in topics.values() for part in parts if part.closed}
        earlier = {
            topic: counts[name] for topic, parts in topics.items() if (counts := gone.topics.get(parts[0].topic_id))
        }
        sums = (
            (topic, earlier.get(topic, 0) + sum(read(part) for part in parts if part not in closed))
            for topic, parts in topics.items()
        )
        yield from _topic_lines(metric, sums, hidden, total - sum(earlier.values()))

    def _fetched(self, topics: dict[str, list[Partition]], hidden: Collection[str]) -> Iterator[str]:
        """Yield the per-topic fetch metrics. `hidden` topics count only in the totals."""
        counts = self._sources.connections.table.counts.get(FETCH)
        if not isinstance(counts, FetchCounters):
            return
        by_topic: list[tuple[str, TopicFetchCounters]] = []
        for batch in batched(list(topics.items()), LINES_PER_PIECE):
            by_topic += [(topic, counts.of(topic, parts[0].topic_id)) for topic, parts in batch]
            yield ""
        readers: tuple[tuple[Metric, Callable[[TopicFetchCounters], int], int], ...] = (
            (names.FETCHES, lambda fetches: fetches.answers, 0),
            (names.BYTES_OUT, lambda fetches: fetches.sent, 0),
            (names.FAILED_FETCHES, lambda fetches: fetches.failed, counts.failed_unknown),
        )
        for metric, read, more in readers:
            values = ((topic, read(counters)) for topic, counters in by_topic)
            yield from _topic_lines(metric, values, hidden, read(counts.gone) + more)


def _topic_lines(
    metric: Metric, values: Iterable[tuple[str, int]], hidden: Collection[str], total: int
) -> Iterator[str]:
    """Yield a metric's line for each visible topic, and then a line with the total.

    The total is the argument `total` plus the values of all topics, including the hidden topics.
    """
    yield metric.head()
    for batch in batched(values, LINES_PER_PIECE):
        total += sum(value for _, value in batch)
        yield "".join(f'{metric.name}{{topic="{topic}"}} {value}\n' for topic, value in batch if topic not in hidden)
    yield f"{metric.name} {total}\n"


def partition_counts(topics: Iterable[TopicImage], node_id: int) -> Iterator[tuple[str, int]]:
    """Yield the name and partition count of each topic whose first online partition this broker leads.

    Only one broker exports each count, so both the sum and the maximum over all brokers are correct.
    """
    for topic in topics:
        if next((state.leader for state in topic.partitions if state.leader != NO_LEADER), None) == node_id:
            yield topic.name, len(topic.partitions)


def _failures(partition: Partition) -> int:
    return sum(partition.failures.values())


APPENDED: tuple[tuple[Metric, Callable[[Partition], int]], ...] = (
    (names.MESSAGES_IN, lambda part: max(0, part.log.end_offset - part.counts_at_start[0])),
    (names.BYTES_IN, lambda part: part.log.writes.size - part.counts_at_start[1]),
    (names.PRODUCES, lambda part: part.log.writes.batches - part.counts_at_start[2] + _failures(part)),
    (names.FAILED_PRODUCES, _failures),
)


def under_replicated(pair: PartitionWithImage) -> bool:
    """Return whether a replica is out of sync, not counting replicas that the balancer is adding."""
    state = pair[1]
    if state.is_balancing:
        return any(id not in state.isr and id not in state.adding for id in state.replicas)
    return len(state.isr) < len(state.replicas)


def _min_isr(pair: PartitionWithImage) -> int:
    """Return a partition's min.insync.replicas, capped at its replication factor."""
    return min(pair[0].log.config.min_insync_replicas, pair[1].min_isr_cap)


def under_min_isr(pair: PartitionWithImage) -> bool:
    return len(pair[1].isr) < _min_isr(pair)


def at_min_isr(pair: PartitionWithImage) -> bool:
    return len(pair[1].isr) == _min_isr(pair)


PER_PARTITION: tuple[tuple[Metric, Callable[[PartitionWithImage], int]], ...] = (
    (names.CURRENT_OFFSET, lambda pair: pair[0].high_watermark),
    (names.OLDEST_OFFSET, lambda pair: pair[0].log.earliest_offset),
    (names.LEADER, lambda pair: pair[1].leader),
    (names.REPLICAS, lambda pair: len(pair[1].replicas)),
    (names.IN_SYNC, lambda pair: len(pair[1].isr)),
    (names.PREFERRED, lambda pair: int(pair[1].replicas[:1] == (pair[1].leader,))),
    (names.PARTITION_UNDER_REPLICATED, lambda pair: int(under_replicated(pair))),
    (names.PARTITION_UNDER_MIN_ISR, lambda pair: int(under_min_isr(pair))),
    (names.PARTITION_AT_MIN_ISR, lambda pair: int(at_min_isr(pair))),
    (names.PARTITION_REPLICAS, lambda pair: len(pair[1].replicas)),
    (names.LOG_SIZE, lambda pair: pair[0].log.size),
    (names.LOG_START, lambda pair: pair[0].log.earliest_offset),
    (names.LOG_END, lambda pair: pair[0].log.end_offset),
    (names.LOG_SEGMENTS, lambda pair: len(pair[0].log.segments)),
)


def append_key_lines(led: list[PartitionWithImage]) -> Iterator[str]:
    """Yield the metric for the number of tracked keys in each partition with conditional appends."""
    yield names.APPEND_KEYS.head()
    for partition, _ in led:
        if isinstance(partition.appends, ConditionalLog):
            where = f'{{topic="{partition.topic}",partition="{partition.index}"}}'
            yield f"{names.APPEND_KEYS.name}{where} {len(partition.appends.index)}\n"


def partition_lines(led: list[PartitionWithImage]) -> Iterator[str]:
    """Yield the per-partition metrics. Legal topic names need no escaping."""
    for metric, read in PER_PARTITION:
        name = metric.name
        yield metric.head()
        for batch in batched(led, LINES_PER_PIECE):
            yield "".join(
                [f'{name}{{topic="{pair[0].topic}",partition="{pair[0].index}"}} {read(pair)}\n' for pair in batch]
            )

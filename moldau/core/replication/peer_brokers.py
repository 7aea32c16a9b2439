"""Replication's link to other brokers: replica fetchers, ISR changes, throttles and rack-aware reads.

A cluster with a single broker does not use this module.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

from moldau.core.base.clock import Clock
from moldau.core.metadata.brokers.heartbeat_manager import BrokerEpoch
from moldau.core.metadata.controller import controller_client
from moldau.core.metadata.image.metadata_image import (
    CLUSTER_DEFAULT,
    NO_LEADER,
    BrokerImage,
    MetadataImage,
    ResourceType,
)
from moldau.core.net.node_client import ControllerChannel, NodeAddress, NodeClient, RequestFailure
from moldau.core.replication.config import ReplicationConfig
from moldau.core.replication.fetcher.follower import Follower
from moldau.core.replication.fetcher.replica_fetcher import FetchingBroker, ReplicaFetcher
from moldau.core.replication.isr.alter_partition_manager import AlterPartitionManager
from moldau.core.replication.isr.isr_state import UNKNOWN, IsrChange, IsrTimeouts
from moldau.core.replication.move_throttle import MoveThrottle
from moldau.core.replication.partition import Partition
from moldau.core.replication.replica import LocalReplica
from moldau.core.replication.throttle import FOLLOWER_RATE, LEADER_RATE, ReplicationThrottle, is_throttled, parse_rate

SYNCED, PAGE_CACHE = "replication-synced", "replication-page-cache"  # labels that keep the fetchers' connections apart
# The maximum fetch wait for replicas that the balancer is moving. These replicas use separate fetchers with small,
# frequent requests, so that they never delay in-sync replicas for long.
MOVE_WAIT_MS = 20


class PeerBrokers:
    def __init__(
        self,
        node_id: int,
        links: NodeClient,
        controller: ControllerChannel,
        *,
        listener: str,
        broker_epoch: Callable[[], int],
        clock: Clock,
        config: ReplicationConfig,
    ) -> None:
        """Set up replication over the listener named `listener` (`inter.broker.listener.name`)."""
        self._links = links
        self._controller = controller
        self._listener = listener
        self._clock = clock
        self.config = config
        self._reader = FetchingBroker(node_id, broker_epoch, clock.monotonic_ms)
        # The fetchers by leader, durability and `is_moving`.
        self._fetchers: dict[tuple[int, bool, bool], ReplicaFetcher[Follower]] = {}
        self._brokers: Mapping[int, BrokerImage] = {}
        self.changes = AlterPartitionManager(node_id, controller, broker_epoch)
        self.isr_timeouts = IsrTimeouts(config.lag_time_max_ms, config.silence_max_ms)
        self._leader_throttle = ReplicationThrottle()
        self._follower_throttle = ReplicationThrottle()
        self.move_throttle = MoveThrottle(node_id)

    @property
    def now_ms(self) -> int:
        """The monotonic time in milliseconds."""
        return self._clock.monotonic_ms()

    def apply_image(self, image: MetadataImage) -> None:
        """Update the known brokers and the throttle rates from newly committed cluster metadata."""
        self._brokers = image.brokers
        overrides = image.config(ResourceType.BROKER, str(self._reader.node_id))
        common = image.config(ResourceType.BROKER, CLUSTER_DEFAULT)
        self._leader_throttle.rate = parse_rate(overrides.get(LEADER_RATE, common.get(LEADER_RATE)))
        self._follower_throttle.rate = parse_rate(overrides.get(FOLLOWER_RATE, common.get(FOLLOWER_RATE)))

    def throttle_of(self, partition: LocalReplica, follower: int) -> ReplicationThrottle | None:
        """Return the throttle for sending this partition to broker `follower`, or None."""
        if self.move_throttle.moves and (throttle := self.move_throttle.of(partition, follower)):
            self.move_throttle.allow_produced(partition, self.now_ms)
            return throttle
        listed = partition.log.config.leader_replication_throttled_replicas
        in_sync = partition.in_sync
        if not is_throttled(listed, partition.index, self._reader.node_id):
            return None
        return None if in_sync is None or follower in in_sync.isr else self._leader_throttle

    def _own_throttle_of(self, follower: Follower) -> ReplicationThrottle | None:
        """Return the throttle for this broker's fetches of a followed partition, or None."""
        if self.move_throttle.moves and (throttle := self.move_throttle.of(follower, self._reader.node_id)):
            return throttle
        listed = follower.log.config.follower_replication_throttled_replicas
        if follower.caught_up or not is_throttled(listed, follower.index, self._reader.node_id):
            return None
        return self._follower_throttle

    def eligible(self, id: int, epoch: int) -> bool:
        """Return whether broker `id`, which fetches with this broker epoch, may join the ISR."""
        broker = self._brokers.get(id)
        return broker is not None and broker.live and epoch in (UNKNOWN, broker.epoch)

    def preferred_read_replica(self, partition: LocalReplica, rack: str, offset: int) -> int:
        """Choose a follower for a consumer to read from (KIP-392). Return its id, or -1 for this broker.

        The follower must be in sync, be in the consumer's rack, and have the requested offset.
        """
        in_sync = partition.in_sync
        brokers = self._brokers
        here = brokers.get(self._reader.node_id)
        if not self.config.replica_selector or in_sync is None or here is None or here.rack == rack:
            return UNKNOWN
        near = [
            (progress.end_offset, id)
            for id, progress in in_sync.followers.items()
            if id in in_sync.isr
            and progress.start_offset <= offset <= progress.end_offset
            and id in brokers
            and brokers[id].rack == rack
            and brokers[id].live
        ]
        return max(near)[1] if near else UNKNOWN

    def propose(self, partition: Partition, change: IsrChange) -> None:
        self.changes.propose(partition, change)

    def assign_directories(self, wanted: Mapping[tuple[bytes, int], bytes]) -> None:
        """Send AssignReplicasToDirs. The caller repeats it until the metadata shows the result."""
        broker = BrokerEpoch(self._reader.node_id, self._reader.broker_epoch())
        controller_client.assign_directories(self._controller, broker, wanted)

    # -- followers

    def follow(self, follower: Follower) -> None:
        """Add a partition to its leader's fetcher; fetching starts with the next `flush`."""
        follower.is_moving = self._is_moving(follower)
        place = (follower.leader, follower.synced_only, follower.is_moving)
        fetcher = self._fetchers.get(place)
        if fetcher is None:
            purpose = SYNCED if follower.synced_only else PAGE_CACHE
            config = self.config
            if follower.is_moving:
                purpose = f"{purpose}-moves"
                config = replace(config, fetch_wait_max_ms=MOVE_WAIT_MS)
            send = partial(self.send, follower.leader, purpose)
            fetcher = self._fetchers[place] = ReplicaFetcher(
                follower.leader, send, self._reader, config, self._own_throttle_of
            )
        if follower.is_moving:
            fetcher.response_max_bytes = self.move_throttle.piece_bytes
        fetcher.add(follower)

    def note_state(self, follower: Follower) -> None:
        """Move a follower to another fetcher if the balancer has started or finished moving its partition."""
        if follower.is_moving != self._is_moving(follower) and follower.leader != NO_LEADER:
            self.unfollow(follower)
            self.follow(follower)

    def _is_moving(self, follower: Follower) -> bool:
        return self.move_throttle.of(follower, self._reader.node_id) is not None

    def repeat(self, follower: Follower) -> None:
        """Resend the fetch offset of a follower that is not in the ISR."""
        for fetcher in self._fetchers.values():
            fetcher.repeat(follower)

    def flush(self) -> None:
        """Send the fetches that are due."""
        for fetcher in self._fetchers.values():
            fetcher.maybe_fetch()

    def unfollow(self, follower: Follower) -> None:
        for fetcher in self._fetchers.values():
            fetcher.remove(follower)

    def tick(self, now_ms: int) -> None:
        """Retry what is due, and drop idle fetchers. Call it often."""
        self.changes.send()
        for place, fetcher in list(self._fetchers.items()):
            if place[2]:
                fetcher.response_max_bytes = self.move_throttle.piece_bytes
            if len(fetcher):
                fetcher.tick(now_ms)
            elif fetcher.idle:
                del self._fetchers[place]

    def send(self, broker_id: int, purpose: str, request: Any, then: Callable[[Any], None], timeout_ms: int) -> None:
        """Send a request to another broker. If it has no known endpoint, `then` is called at once with NO_ADDRESS."""
        broker = self._brokers.get(broker_id)
        endpoint = None if broker is None else broker.endpoints.get(self._listener)
        if endpoint is None:
            then(RequestFailure.NO_ADDRESS)
        else:
            self._links.send(
                NodeAddress(endpoint.host, endpoint.port, endpoint.name), request, then, timeout_ms, purpose
            )

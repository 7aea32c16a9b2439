"""Creates and connects the components that serve share groups in a broker."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from moldau.core.base.clock import Clock
from moldau.core.base.executors import Executor
from moldau.core.coordinators.share.config import ShareConfig
from moldau.core.coordinators.share.coordinator import ShareCoordinator
from moldau.core.services.share.backup_times import BackupTimes
from moldau.core.services.share.dead_letter_topics import DeadLetterTopics
from moldau.core.services.share.group_state import ShareGroupStates
from moldau.core.services.share.leader_notices import LeaderNotices
from moldau.core.services.share.lost_state import LostStateCheck
from moldau.core.services.share.new_leaders import NewLeaderCheck
from moldau.core.services.share.persister import StatePersister
from moldau.core.services.share.sessions import ShareSessions
from moldau.core.services.share.share_partition import ShareEnvironment

if TYPE_CHECKING:
    from moldau.core.coordinators.group.coordinator import GroupCoordinator
    from moldau.core.metadata.configs.config_view import ConfigView
    from moldau.core.metadata.controller.quorum_controller import QuorumController
    from moldau.core.metadata.image.metadata_image import MetadataImage
    from moldau.core.replication.replica_manager import ReplicaManager


class ShareHost(Protocol):
    """The part of a node's environment that share groups use."""

    @property
    def clock(self) -> Clock: ...

    @property
    def cold_reads(self) -> Executor: ...

    def soon(self, call: Callable[[], None]) -> None: ...


class ShareServices:
    def __init__(
        self,
        env: ShareHost,
        config: ShareConfig,
        controller: QuorumController,
        replicas: ReplicaManager,
        groups: GroupCoordinator,
        view: ConfigView,
    ) -> None:
        clock = env.clock
        call_soon = env.soon
        self._replicas = replicas
        self.counters: Counter[str] = Counter()
        self.coordinator = ShareCoordinator(config, clock, call_soon)
        self.persister = StatePersister(self.coordinator, controller, replicas, clock, config.state_timeout_ms)
        topics = self.dead_letter_topics = DeadLetterTopics(controller, replicas, view, clock, self.counters)
        self.sessions = ShareSessions(
            config, ShareEnvironment(clock, call_soon, env.cold_reads, self.persister, topics, self.counters)
        )
        self.notices = LeaderNotices(self.sessions, replicas, lambda: controller.image)
        self.states = ShareGroupStates(groups, self.persister, self.notices)
        self.backups = BackupTimes(controller, replicas, clock)
        lost_state = self._lost_state = LostStateCheck(groups, self.persister)
        new_leaders = NewLeaderCheck(self.coordinator, self.notices)
        self.ticks = (self.coordinator.tick, self.persister.tick, self.sessions.tick, lost_state.tick, new_leaders.tick)

    def on_image(self, image: MetadataImage) -> None:
        """Pass new metadata to the share components, and drop the counters of partitions no longer led here."""
        self.coordinator.image = image
        self.sessions.on_image(image)
        self._lost_state.on_image(image)
        totals = self.sessions.env.totals
        for key in list(totals):
            topic = image.topics_by_id.get(key.topic_id)
            if topic is None or topic.partitions[key.partition].leader != self._replicas.node_id:
                del totals[key]

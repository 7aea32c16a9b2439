"""Runs a task for each tiered replica, and purges deleted topics if this is the active controller."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from functools import partial
from typing import TYPE_CHECKING

from moldau.core.base.errors import ConfigError
from moldau.core.log.file_names import REMOTE_CACHE_DIRECTORY
from moldau.core.log.remote.chunk_cache import ChunkCache
from moldau.core.log.remote.config import TAKEOVER, RemoteConfig
from moldau.core.log.remote.local_start import LocalStart
from moldau.core.log.remote.manifest import Manifest, partition_path
from moldau.core.metadata.configs.remote_topics import ORIGIN_CONFIGS, tiered_topics, topic_folder
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType, TopicImage
from moldau.core.metadata.partitions.partition_change import LeaderRecoveryState
from moldau.core.services.tiering.open_bucket import check_remote_storage
from moldau.core.services.tiering.ownership import Ownership
from moldau.core.services.tiering.partition_task import PartitionTask
from moldau.core.services.tiering.task_context import TaskContext
from moldau.core.services.tiering.topic_purge import TopicPurge
from moldau.security.tenants.tenant import owner_of

if TYPE_CHECKING:
    from moldau.core.metadata.controller.quorum_controller import QuorumController
    from moldau.core.replication.replica_manager import ReplicaManager
    from moldau.core.services.environment import ServiceEnvironment

SCAN_MS = 1000
SCAN_SLICE = 500  # tasks per tick
# Limits concurrent manifest loads. Otherwise, after a start, a reader could wait behind thousands of loads.
LOADS_MAX = 4


class RemoteLogManager:
    """Runs tiered storage in a node: the replicas' tasks, the download cache and the purge of topics."""

    def __init__(self, env: ServiceEnvironment, controller: QuorumController, replicas: ReplicaManager) -> None:
        """Set up tiered storage. Raise ConfigError for invalid settings, and OSError for a local disk error."""
        config = env.configs.remote
        directories = replicas.directories
        if config.takeover:
            raise ConfigError(f"{TAKEOVER} can only be set with `moldau cluster alter --default`")
        check_remote_storage(config)
        self._env = env
        self._replicas = replicas
        self._runner = env.remote_jobs(config)
        self.ownership = Ownership(
            controller, self._runner.run, env.files, env.clock, directory=directories.metadata.path, url=config.location
        )
        self.purge = TopicPurge(controller, self._runner.run, self.ownership, env.clock)
        home = f"{(directories.online or [directories.metadata])[0].path}/{REMOTE_CACHE_DIRECTORY}"
        if config.cache_directory:  # The cache empties its folder, so each node needs a separate one.
            home = f"{config.cache_directory}/{REMOTE_CACHE_DIRECTORY}-{replicas.node_id}"
        self.cache = ChunkCache(
            env.files, env.clock, self._runner.run, worker=env.worker("remote-cache"), directory=home, config=config
        )
        self.context = TaskContext(
            config,
            env.clock,
            env.random,
            self._runner.run,
            self.cache,
            replicas,
            writer=lambda: self.ownership.writer,
            url_problem=lambda: self.ownership.url_problem,
            describe=self._describe,
            on_loaded=self._start_rounds,
            transaction_timeout_max_ms=env.configs.transactions.timeout_max_ms,
        )
        self.tasks: dict[tuple[bytes, int], PartitionTask] = {}
        self._image = MetadataImage()
        self._topics: list[str] = []
        self._unchecked: list[tuple[bytes, int]] = []
        self._due: deque[PartitionTask] = deque()
        self._queued: set[PartitionTask] = set()
        self._loading: set[PartitionTask] = set()
        self._scan_ms = 0
        self._is_running = False
        replicas.on_log_replaced = self._log_replaced

    def start(self) -> None:
        """Start using the remote store. Call this only once it is known whether the node was restored from a backup."""
        self._is_running = True
        self.ownership.publish()

    def reconfigure(self, config: RemoteConfig) -> None:
        self.context.config = config
        self.cache.read_ahead_chunks = config.read_ahead_chunks
        self._runner.reconfigure(config)

    def close(self) -> None:
        self._is_running = False
        for task in self.tasks.values():
            task.close(is_stopping=True)
        self.tasks.clear()
        self._runner.close()
        self.cache.close()

    def image_changed(self, image: MetadataImage) -> None:
        """Update the tasks of the tiered topics that changed in a new metadata image.

        Call this after the replicas have been updated, and before the next request is handled.
        """
        before = self._image
        self._image = image
        known = set(self._topics)
        if image.configs is not before.configs:
            self._topics = tiered_topics(image)
        for name in self._topics:
            topic = image.topics_by_name.get(name)
            if topic is not None and (name not in known or before.topics_by_id.get(topic.id) is not topic):
                is_new = self._is_running and name not in known and topic.id in before.topics_by_id
                for index in range(len(topic.partitions)):
                    self._update(topic, index, is_new=is_new)

    def _log_replaced(self, topic_id: bytes, index: int) -> None:
        if (topic := self._image.topics_by_id.get(topic_id)) is not None:
            self._update(topic, index)

    def _update(self, topic: TopicImage, index: int, *, is_new: bool = False) -> None:
        """Create, replace or close a partition's task to match its local replica.

        `is_new` means that tiering was just enabled for an existing topic.
        """
        task = self.tasks.get((topic.id, index))
        if task is not None and task.is_current:
            return
        if task is not None:
            self.tasks.pop((topic.id, index)).close()
        replica = self._replicas.replica_by_name_or_id(topic.id, index)
        if replica is not None and replica.log.config.remote_storage_enable and not replica.log.offline:
            folder = topic_folder(topic.name, topic.id, self._image.config(ResourceType.TOPIC, topic.name))
            is_unclean = topic.partitions[index].recovery_state == LeaderRecoveryState.RECOVERING
            task = self.tasks[topic.id, index] = PartitionTask(
                self.context, replica, partition_path(folder, index), is_new=is_new, is_unclean=is_unclean
            )
            if replica.log.local_start is None:
                in_background = partial(self._replicas.in_background, topic.name, index)
                replica.log.prepare_starts_with(LocalStart(replica.log, in_background))
            if task.holds_appends:
                self._queue(task)

    def _describe(self, name: str) -> Manifest:
        """Return a manifest without segments that has a topic's partition count, settings and tenant."""
        configs = self._image.config(ResourceType.TOPIC, name)
        kept = {key: value for key, value in sorted(configs.items()) if key not in ORIGIN_CONFIGS}
        partitions = self._image.topics_by_name[name].partitions
        tenant = owner_of(self._image.tenants, name)
        return Manifest(name, len(partitions), kept, tenant="" if tenant is None else tenant.name)

    def tick(self, now_ms: int) -> None:
        """Check the next few partitions, and start the tiered storage work that is due.

        Also renew this cluster's ownership of the remote store.
        """
        if not self._is_running:
            return
        config = self.context.config
        if not self._unchecked and now_ms >= self._scan_ms:
            self._scan_ms = now_ms + min(SCAN_MS, config.task_interval_ms)
            self._unchecked = list(self.tasks | dict.fromkeys(self._assigned()))
            self.ownership.publish()
            self.ownership.claim(now_ms, self._env.clock.wall_ms(), config)
            self.purge.tick(now_ms, config)
        keys = self._unchecked[:SCAN_SLICE]
        self._unchecked = self._unchecked[SCAN_SLICE:]
        for key in keys:
            if (topic := self._image.topics_by_id.get(key[0])) is not None:
                self._update(topic, key[1])
            elif key in self.tasks:
                self.tasks.pop(key).close()
            if (task := self.tasks.get(key)) is not None and task.check(now_ms):
                self._queue(task)
        self._start_rounds()

    def _assigned(self) -> Iterator[tuple[bytes, int]]:
        """Yield the topic id and index of each tiered partition that is assigned to this broker.

        Partitions without a local replica are included. Their replica may be created later, once an outdated log has
        been deleted. No metadata change announces that moment, so they must be checked regularly.
        """
        for topic in filter(None, map(self._image.topics_by_name.get, self._topics)):
            for index, state in enumerate(topic.partitions):
                if self._replicas.node_id in state.replicas:
                    yield topic.id, index

    def _queue(self, task: PartitionTask) -> None:
        """Queue a partition's task for its next run. It goes first if appends are waiting for it."""
        if task not in self._queued:
            self._queued.add(task)
            (self._due.appendleft if task.holds_appends else self._due.append)(task)

    def _start_rounds(self) -> None:
        """Start queued tasks while fewer than `LOADS_MAX` are loading their manifests."""
        self._loading = {task for task in self._loading if task.is_loading}
        while self._is_running and self._due and len(self._loading) < LOADS_MAX:
            task = self._due.popleft()
            self._queued.remove(task)
            task.start()
            if task.is_loading:
                self._loading.add(task)

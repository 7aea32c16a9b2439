"""Manages a running node's log directories: compaction, moves, full or failed disks, and shutdown."""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

from moldau.core.base.errors import Refusal
from moldau.core.base.ids import ZERO_UUID
from moldau.core.base.pending import Pending
from moldau.core.coordinators.pending_results import gather_pending, when_complete
from moldau.core.log.cleaner.log_cleaner import LogCleaner
from moldau.core.log.file_names import METADATA_TOPIC
from moldau.core.log.log_dirs.replica_moves import AlterLogDirsManager
from moldau.core.server.cluster.directory_assignments import DirectoryAssignmentReporter
from moldau.core.server.cluster.disk_full_fencing import DiskFullFencing
from moldau.core.server.subprocesses.cleaner_process import CleanerProcess

if TYPE_CHECKING:
    from moldau.core.config.dynamic_config import DynamicBrokerConfig
    from moldau.core.config.node_config import NodeConfig
    from moldau.core.log.log_dirs.log_directory import LogDirectory
    from moldau.core.log.log_dirs.log_manager import LogManager
    from moldau.core.log.partition_log import PartitionLog
    from moldau.core.metadata.controller.quorum_controller import QuorumController
    from moldau.core.server.cluster.broker_lifecycle import BrokerLifecycleManager
    from moldau.core.server.environment import NodeEnvironment

log = logging.getLogger("moldau.server")

HOUSEKEEPING_MS = 5000
ALL_OFFLINE = "the metadata log directory or all log directories are offline"


class NodeStorage:
    """Maintains the open log directories and reports their state to the controller.

    The callback `fail` stops the node.
    """

    def __init__(
        self,
        env: NodeEnvironment,
        directories: LogManager,
        controller: QuorumController,
        lifecycle: BrokerLifecycleManager,
        live: DynamicBrokerConfig,
        fail: Callable[[str], None],
    ) -> None:
        """Set up the maintenance of the log directories, such as log cleaning and moves between directories."""
        self._env = env
        self._directories = directories
        self._controller = controller
        self._lifecycle = lifecycle
        self._fail = fail
        self._housekeeping_due_ms = 0
        self._fencing = DiskFullFencing(env.configs.broker.node_id, live.view.log_config, self._is_on_full_disk)
        self.assignments = DirectoryAssignmentReporter(controller.assign_directories, env.soon, env.clock.monotonic_ms)
        self._cleaner_process = CleanerProcess(env.loop)
        self.cleaner = LogCleaner(
            self._cleaner_process, env.clock, lambda: live.current.cleaner, lambda: directories.opened
        )
        self.moves = directories.moves = AlterLogDirsManager(
            env.worker("moves"),
            env.clock,
            lambda: live.current.broker.moving_bytes_per_second,
            self.cleaner.is_cleaning,
        )
        self.moves.on_moved = lambda moved, home: self.assignments.report({(moved.topic_id, moved.partition): home.id})
        for directory in directories.opened:
            directory.on_offline = partial(self._directory_lost, directory)
        if directories.metadata.offline:  # it failed before the callbacks above were set
            fail(ALL_OFFLINE)

    def reconfigure(self, configs: NodeConfig) -> None:
        """Apply dynamically changed settings."""
        for directory in self._directories.opened:
            directory.reconfigure(configs.directory)
        cordoned = self._directories.cordon(configs.broker.cordoned_log_dirs)
        if self._controller.writer.active:
            self._env.soon(lambda: self._controller.cordon_directories(cordoned).then(_warn_on_failure("cordoned")))
        self._lifecycle.cordoned = cordoned
        self._lifecycle.run_now()

    def tick(self, now_ms: int, *, catching_up: bool) -> None:
        """Run the periodic work of the log directories. If a disk is full, decide whether to fence this broker.

        While `catching_up`, the metadata image may be stale, so no decision is based on it.
        """
        self.assignments.tick(now_ms)
        self._directories.tick(now_ms)
        image = self._controller.image
        full_disks = sum(directory.reserve.released for directory in self._directories.online)
        if full_disks and not catching_up:
            self._fencing.evaluate(image, full_disks, now_ms)
        else:
            self._fencing.reset()
        self._lifecycle.request_fencing(self._fencing.wanted)
        has_other_nodes = {*image.brokers, *self._controller.quorum.voters.ids} != {self._env.configs.broker.node_id}
        for directory in self._directories.opened:
            if directory.writer.durable_rounds.inline_policy is not None:
                directory.writer.durable_rounds.inline_policy.other_nodes = has_other_nodes
        if now_ms >= self._housekeeping_due_ms:
            self._housekeeping_due_ms = now_ms + HOUSEKEEPING_MS
            self._directories.housekeeping()

    def keep_unassigned_partitions(self) -> None:
        """Rename the directories of unassigned partitions, to protect them from deletion.

        After a restore or a quorum recovery, these directories may hold the only copy of the data.
        """
        image = self._controller.image
        node_id = self._env.configs.broker.node_id

        def is_assigned(stored: PartitionLog) -> bool:
            partition = image.partition(stored.topic, stored.partition)
            if partition is None:
                return stored.topic == METADATA_TOPIC
            same_topic = stored.topic_id in (image.topics_by_name[stored.topic].id, ZERO_UUID)
            return same_topic and node_id in partition.replicas

        self._directories.rename_strays(is_assigned)
        for directory in self._directories.online:
            directory.files.sync_directory(directory.path)

    def _is_on_full_disk(self, topic: str, index: int) -> bool:
        home = self._directories.directory_of(topic, index)
        return home is not None and home.reserve.released

    def _directory_lost(self, lost: LogDirectory, _problem: str) -> None:
        """Report a failed log directory. Stop the node if it held the metadata or was the last directory."""
        directories = self._directories
        if lost is directories.metadata or not directories.online:
            self._fail(ALL_OFFLINE)
            return
        log.error("continuing with the log directories %s", ", ".join(online.path for online in directories.online))
        self._lifecycle.offline.append(lost.id)
        if self._controller.writer.active:
            self._env.soon(
                lambda: self._controller.set_online_directories(directories.online_ids).then(_warn_on_failure("online"))
            )
        else:
            self._lifecycle.run_now()

    async def stop_background_work(self) -> None:
        """Stop compaction and moves, and wait for the cleaner's process."""
        self.cleaner.stop()
        self.moves.stop()
        await self._cleaner_process.wait_ended()

    def flush(self, *, keep: bool) -> Pending[bool]:
        """Flush and shut down the online directories. The result says whether all shut down cleanly.

        Pass `keep=False` if the directories are about to be deleted. That skips the final checkpoint.
        """
        metadata = self._directories.metadata
        flushing = [metadata, *(online for online in self._directories.online if online is not metadata)]
        epoch = self._controller.broker_epoch if keep else None
        closing: Pending[bool] = Pending()
        outcomes: list[bool | Pending[bool]] = [directory.shut_down(epoch) for directory in flushing]
        when_complete(gather_pending(outcomes), lambda clean: closing.complete(all(clean)))
        return closing


def _warn_on_failure(what: str) -> Callable[[object], None]:
    """Return a callback that logs a failed update of log directories. Heartbeats will retry the update."""

    def check(outcome: object) -> None:
        if isinstance(outcome, Refusal):
            why = outcome.message or outcome.code.name
            log.warning("cannot record the %s log directories in the metadata: %s", what, why)

    return check

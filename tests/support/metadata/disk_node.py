"""One node's controller over a real log directory; writes and syncs happen when the test runs the loop's turn."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from moldau.core.base.clock import SystemClock
from moldau.core.base.executors import InlineExecutor
from moldau.core.base.files import Files, OsFiles
from moldau.core.base.pending import Pending
from moldau.core.log.config import DirectoryConfig
from moldau.core.log.file_names import METADATA_TOPIC
from moldau.core.log.log_dirs.log_directory import DirectoryExecutors, LogDirectory
from moldau.core.metadata import formatter as metadata_formatter
from moldau.core.metadata.controller.quorum_controller import ControllerSettings, QuorumController
from moldau.core.metadata.topics.topic_creation import TopicDefaults
from moldau.core.quorum.config import QuorumConfig
from moldau.core.quorum.driver import QuorumDriver
from moldau.core.quorum.environment import QuorumEnvironment
from moldau.core.quorum.raft_messages import METADATA_TOPIC_ID
from moldau.core.quorum.voters import ReplicaKey, VoterEndpoint
from tests.support.metadata.images import Random, registration
from tests.support.metadata.manual_log import Deferred


class DiskNode:
    """Formats or opens `path` and starts; `run` lets everything that waits happen."""

    def __init__(
        self,
        path: Path,
        *,
        files: Files | None = None,
        config: QuorumConfig | None = None,
        cluster_id: str = "",
        random: Random | None = None,
        voter: VoterEndpoint | None = None,
    ) -> None:
        files = files or OsFiles()
        clock = SystemClock()
        config = config or QuorumConfig()
        self.deferred = Deferred()
        self.random = random or Random()
        self.path = str(path)
        endpoint = voter or VoterEndpoint("CONTROLLER", "localhost", 9093)
        formatter = metadata_formatter.StorageFormatter(files, clock, self.random, endpoint)
        self.identity = metadata_formatter.prepare_directories(formatter, [self.path], 1, cluster_id)
        inline = InlineExecutor()
        workers = DirectoryExecutors(inline, inline, inline, inline)
        self.directory = LogDirectory(
            self.path, files, clock, DirectoryConfig(), workers=workers, call_soon=self.deferred
        )
        self.directory.open()
        log = self.directory.logs.get((METADATA_TOPIC, 0))
        if log is None:
            log = self.directory.create_log(METADATA_TOPIC, 0, METADATA_TOPIC_ID, config.log_config())
        self.metadata = f"{self.path}/{metadata_formatter.METADATA_DIRECTORY}"
        host = QuorumEnvironment(files, clock, inline, self.deferred)
        me = ReplicaKey(1, self.identity.directory_ids[0])
        self.quorum = QuorumDriver(log, self.metadata, host, me, config)
        bootstrap = metadata_formatter.read_bootstrap(files, self.path)
        settings = ControllerSettings(self.identity.cluster_id, TopicDefaults(), {}, bootstrap)
        self.controller = QuorumController(self.quorum, settings, clock, self.random)
        assert self.answer(self.controller.start(registration(directories=self.identity.directory_ids))) is True

    def run(self) -> None:
        """The loop's turns, until nothing waits."""
        self.deferred.run()

    def answer(self, pending: Pending[Any]) -> Any:
        """What a pending answer comes to."""
        self.run()
        assert pending.done
        return pending.value

    def stop(self) -> None:
        """An orderly end."""
        assert self.answer(self.directory.shut_down()) is True
        self.directory.close()

    def kill(self) -> None:
        """The end of the process: what was written stays."""
        self.directory.close()

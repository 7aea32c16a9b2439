"""A partition's log in memory whose syncs and failures happen when a test says so.

Has the methods of `PartitionLog` that the quorum uses; what a real one does on a disk is tested with real files.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import pairwise
from typing import cast

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.executors import Executor, InlineExecutor
from moldau.core.log.config import LogConfig
from moldau.core.log.leader_epoch_cache import LeaderEpochCache
from moldau.core.log.partition_log import LogListener, PartitionLog
from moldau.core.metadata import formatter as metadata_formatter
from moldau.core.metadata.controller.quorum_controller import ControllerSettings, QuorumController
from moldau.core.metadata.partitions.partition_change import DEFAULT_SETTINGS
from moldau.core.metadata.topics.topic_creation import NewTopic, TopicDefaults
from moldau.core.protocol.batch import HEADER, RecordBatch
from moldau.core.quorum.config import QuorumConfig
from moldau.core.quorum.driver import QuorumDriver
from moldau.core.quorum.environment import QuorumEnvironment
from moldau.core.quorum.voters import ReplicaKey, VoterEndpoint
from tests.support.faults.memory_files import MemoryFiles
from tests.support.manual_clock import ManualClock
from tests.support.metadata.images import Random

DATA = "/data"
DIRECTORY = f"{DATA}/{metadata_formatter.METADATA_DIRECTORY}"


class ManualLog:
    """Batches by base offset. `sync` makes them durable; `fail` takes back what is not written."""

    def __init__(self) -> None:
        self.stored: dict[int, bytes] = {}
        self.start_offset = self.end_offset = self.synced_offset = 0
        self.offline = False
        self.refusal: Refusal | None = None
        self.listener: LogListener | None = None
        self.config = LogConfig()
        self.leader_epochs = LeaderEpochCache()
        self.topic_id = bytes(16)

    @property
    def written_offset(self) -> int:
        """Whatever is appended is written at once."""
        return self.end_offset

    def listen(self, listener: LogListener | None) -> None:
        self.listener = listener

    def identify(self, topic_id: bytes) -> None:
        self.topic_id = topic_id

    def reconfigure(self, config: LogConfig) -> None:
        self.config = config

    def append(self, batch: bytes, leader_epoch: int, *, internal: bool = False) -> int | Refusal:
        assert internal
        if self.refusal is not None:
            return self.refusal
        header = list(HEADER.unpack_from(batch))
        assert header[0] == 0
        base = self.end_offset
        header[0] = base
        header[2] = leader_epoch
        self.stored[base] = HEADER.pack(*header) + batch[HEADER.size :]
        self.end_offset = RecordBatch(self.stored[base]).next_offset
        self.leader_epochs.assign(leader_epoch, base)
        return base

    def batches(self, from_offset: int, upto: int) -> Iterator[bytes]:
        bases = [*self.stored, self.end_offset]
        for base, following in pairwise(bases):
            if from_offset < following <= upto:
                yield self.stored[base]

    def advance_start_offset(self, offset: int) -> None:
        self.start_offset = offset
        self.stored = {base: batch for base, batch in self.stored.items() if RecordBatch(batch).next_offset > offset}
        self.leader_epochs.advance_start(offset)

    def truncate_to(self, offset: int) -> None:
        self.stored = {base: batch for base, batch in self.stored.items() if RecordBatch(batch).next_offset <= offset}
        last = max(self.stored, default=None)
        self.end_offset = self.start_offset if last is None else RecordBatch(self.stored[last]).next_offset
        self.synced_offset = min(self.synced_offset, self.end_offset)
        self.leader_epochs.truncate_to(self.end_offset)

    def sync(self, upto: int | None = None) -> None:
        """Everything appended, or what is below `upto`, becomes durable."""
        self.synced_offset = self.end_offset if upto is None else upto
        assert self.listener is not None
        self.listener.on_synced()

    def fail(self, end_offset: int) -> None:
        """What was appended from `end_offset` on could not be written."""
        self.stored = {base: batch for base, batch in self.stored.items() if base < end_offset}
        self.end_offset = end_offset
        self.leader_epochs.truncate_to(end_offset)
        assert self.listener is not None
        self.listener.on_failed(ErrorCode.KAFKA_STORAGE_ERROR)

    def break_disk(self) -> None:
        """A sync failed: nothing more will ever be durable."""
        self.offline = True
        self.refusal = Refusal(ErrorCode.KAFKA_STORAGE_ERROR)
        assert self.listener is not None
        self.listener.on_failed(ErrorCode.KAFKA_STORAGE_ERROR)

    def restarted(self) -> ManualLog:
        """What a new process finds after everything written survived."""
        other = ManualLog()
        other.stored = dict(self.stored)
        other.start_offset = self.start_offset
        other.end_offset = self.end_offset
        other.synced_offset = self.end_offset
        other.leader_epochs = LeaderEpochCache(list(self.leader_epochs.entries))
        return other


class Deferred:
    """Calls put off to the next loop turn, run when told."""

    def __init__(self) -> None:
        self.calls: list[Callable[[], None]] = []

    def __call__(self, call: Callable[[], None]) -> None:
        self.calls.append(call)

    def run(self) -> int:
        """Run all, and those that they put off; how many there were."""
        count = 0
        while self.calls:
            self.calls.pop(0)()
            count += 1
        return count


class Node:
    """One node's quorum and controller over a manual log and files in memory."""

    def __init__(
        self,
        files: MemoryFiles | None = None,
        log: ManualLog | None = None,
        *,
        config: QuorumConfig | None = None,
        defaults: TopicDefaults | None = None,
        worker: Executor | None = None,
        random: Random | None = None,
        side_by_side: bool = False,
        topics: LogConfig = DEFAULT_SETTINGS,
    ) -> None:
        self.files = files or MemoryFiles()
        self.log = log or ManualLog()
        self.clock = ManualClock()
        self.deferred = Deferred()
        self.random = random or Random()
        formatter = metadata_formatter.StorageFormatter(
            self.files, self.clock, self.random, VoterEndpoint("CONTROLLER", "localhost", 9093)
        )
        self.identity = metadata_formatter.prepare_directories(formatter, [DATA], 1, "")
        self.host = QuorumEnvironment(self.files, self.clock, worker or InlineExecutor(), self.deferred)
        self.me = ReplicaKey(1, self.identity.directory_ids[0])
        self.config = config or QuorumConfig()
        self.quorum = QuorumDriver(cast(PartitionLog, self.log), DIRECTORY, self.host, self.me, self.config)
        internal = {
            "__consumer_offsets": NewTopic("__consumer_offsets", 4, 3, configs=(("cleanup.policy", "compact"),))
        }
        bootstrap = metadata_formatter.read_bootstrap(self.files, DATA)
        settings = ControllerSettings(
            self.identity.cluster_id, defaults or TopicDefaults(), internal, bootstrap, side_by_side=side_by_side
        )._replace(topics=lambda _image, _topic: topics)
        self.controller = QuorumController(self.quorum, settings, self.clock, self.random)

    def again(self) -> Node:
        """The node after a restart in which everything written survived."""
        return Node(self.files, self.log.restarted(), config=self.config, random=self.random)

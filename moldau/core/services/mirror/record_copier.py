"""Copies the records of the mirrored partitions that this broker leads, with one fetcher per broker of the source."""

from __future__ import annotations

import re
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from moldau.core.base.errors import ErrorCode
from moldau.core.base.options import LONG_MAX
from moldau.core.metadata.controller.quorum_controller import QuorumController
from moldau.core.metadata.mirrors.mirrored_topics import name_prefix
from moldau.core.metadata.mirrors.selected_schemas import holds_selection
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.fetch import FetchRequest, FetchResponse, FetchTopic, ForgottenTopic
from moldau.core.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from moldau.core.protocol.messages.metadata import MetadataResponseTopic
from moldau.core.protocol.mirror_problems import ProblemCode, code_of_error
from moldau.core.protocol.mirrors import (
    COPYING,
    MIRRORING,
    ORPHANED,
    MirrorProblem,
    is_excluded,
    is_stopping,
    source_name,
)
from moldau.core.replication.fetcher.mirrored_partition import MirroredPartition
from moldau.core.replication.fetcher.replica_fetcher import LATEST, FetchingBroker, ReplicaFetcher
from moldau.core.replication.replica_manager import ReplicaManager
from moldau.core.replication.throttle import ReplicationThrottle
from moldau.core.services.mirror.source import CONSUMER, MirrorSource, code_of_failure, error_name
from moldau.core.services.mirror.source_versions import DIVERGING_EPOCH_SINCE
from moldau.core.services.mirror.sync_job import Steps, SyncFailed, SyncJob

if TYPE_CHECKING:
    from moldau.core.services.environment import ServiceEnvironment
    from moldau.core.services.mirror.schemas.schema_sync import SchemaSync

RESPONSES_PER_SECOND = 4  # with a rate limit, responses are kept so small that this many fit into a second


class RecordCopier:
    """Assigns a mirror's partitions to fetchers as leaders change in either cluster, and measures their lag."""

    def __init__(
        self, env: ServiceEnvironment, replicas: ReplicaManager, source: MirrorSource, controller: QuorumController
    ) -> None:
        self._controller = controller
        self._env = env
        self._replicas = replicas
        self._source = source
        self._prefix = name_prefix(source.config)
        self.partitions: list[MirroredPartition] = []
        self.schemas: SchemaSync | None = None  # set while this broker leads a tenant's selected schemas
        self._copied: list[MirroredPartition] = []  # the partitions that get the source's batches
        self._stopping: list[MirroredPartition] = []
        self._names: dict[bytes, str] = {}  # the topics' names at the source, by topic id
        self._leaders: dict[MirroredPartition, int] = {}  # the source's leader of each partition that is being fetched
        self._fetchers: dict[int, ReplicaFetcher[MirroredPartition]] = {}
        self._measuring: set[int] = set()  # the source's brokers that are being asked for their end offsets
        self._misses: dict[bytes, int] = {}  # how many responses in a row have lacked a topic, by topic id
        self._throttle = ReplicationThrottle()
        self.job = SyncJob(source.name, self._run)

    def update(self) -> None:
        """Update the list of mirrored partitions led by this broker. Call this after each metadata change."""
        config = self._source.config
        known = {mirrored.partition: mirrored for mirrored in self.partitions}
        led = [partition for partition in self._replicas.all() if partition.log.config.mirror == self._source.name]
        if any(partition not in known for partition in led):
            self.job.run_soon()
        self.partitions = [
            known.pop(partition)
            if partition in known
            else MirroredPartition(partition, self._replicas, self._env.clock, config)
            for partition in led
        ]
        for mirrored in known.values():
            self._unassign(mirrored)
        self._divide_partitions()
        self._names = {mirrored.topic_id: source_name(config, mirrored.topic) for mirrored in self.partitions}
        self._throttle.rate = config.bytes_per_second or LONG_MAX
        if config.state != MIRRORING:
            self.stop()

    def _divide_partitions(self) -> None:
        """Decide for each partition whether it is copied, excluded, being promoted, or filled with selected schemas."""
        config = self._source.config
        self._copied = []
        self._stopping = []
        selection = None
        for mirrored in self.partitions:
            if mirrored.state == ORPHANED and mirrored.config.excluded_topics != config.excluded_topics:
                mirrored.note_error("")
            mirrored.config = config
            if is_stopping(config, mirrored.topic):
                self._stopping.append(mirrored)
            elif is_excluded(config, mirrored.topic):
                mirrored.orphan(config.check)
            elif holds_selection(config, mirrored.topic) and mirrored.index == 0:
                selection = mirrored
            elif holds_selection(config, mirrored.topic):
                mirrored.orphan(config.check)  # registries use only one partition
            else:
                self._copied.append(mirrored)
                continue
            self._unassign(mirrored)
        self._select_schemas(selection)

    def _select_schemas(self, target: MirroredPartition | None) -> None:
        """Start or stop the job that writes a tenant's schemas."""
        if self.schemas is not None and self.schemas.target is not target:
            self.schemas.job.cancel()
            self.schemas = None
        if self.schemas is None and target is not None:
            # This is imported late, because it loads msgspec.
            from moldau.core.services.mirror.schemas.schema_sync import SchemaSync

            self.schemas = SchemaSync(self._env, self._source, target, self._controller, self._throttle)

    def stop(self) -> None:
        """Stop fetching. Responses that arrive later are ignored."""
        self.job.cancel()
        self._select_schemas(None)
        for mirrored in list(self._leaders):
            self._unassign(mirrored)

    def tick(self, now_ms: int) -> None:
        """Retry fetches and refresh the source's metadata.

        The partitions that are being promoted are finalized (sealed) instead, which aborts their open transactions.
        """
        for mirrored in self._stopping:
            mirrored.seal()
        if self._source.config.state != MIRRORING:
            return
        if self.schemas is not None:
            self.schemas.job.tick(self._source.config, now_ms)
        self.job.tick(self._source.config, now_ms)
        for leader, fetcher in list(self._fetchers.items()):
            if fetcher.idle:
                del self._fetchers[leader]
            fetcher.tick(now_ms)

    def _run(self) -> Steps[list[MirrorProblem]]:
        """Look up the partitions' leaders at the source, fetch from them, and ask them for their end offsets."""
        self.update()  # tiered storage can replace a leader replica without any change in the metadata
        check = self._source.config.check
        names = dict.fromkeys(self._names[mirrored.topic_id] for mirrored in self._copied)
        try:
            metadata = yield from self._source.metadata(names)
        except SyncFailed as error:
            for mirrored in self._copied:
                # Let partitions that are being copied continue, because their source leaders may still be reachable.
                if mirrored.state not in (COPYING, ORPHANED):
                    self._unassign(mirrored)
                    mirrored.note_error(str(error), error.code)
            raise
        topics = {topic.name: topic for topic in metadata.topics}
        missing = [id for id, name in self._names.items() if name in topics and _is_gone(id, topics[name])]
        self._misses = {id: self._misses.get(id, 0) + 1 for id in missing}
        assigned = []
        for mirrored in self._copied:
            topic = topics.get(self._names[mirrored.topic_id])
            if topic is not None and self._assign(mirrored, topic, check):
                assigned.append(mirrored)
        # Force a full fetch. A newly assigned partition needs a response to confirm that its log matches the source's,
        # and incremental responses leave out idle partitions.
        for leader in {self._leaders[mirrored] for mirrored in assigned}:
            self._fetchers[leader].reset_session()
        for leader in self._fetchers.keys() - self._measuring:
            self._measure(leader, check)
        for fetcher in self._fetchers.values():
            fetcher.maybe_fetch()
        self._source.try_another_broker()
        return []

    def _assign(self, mirrored: MirroredPartition, topic: MetadataResponseTopic, check: str) -> bool:
        """Assign a partition to the fetcher for its source leader. If that is not possible, save the reason.

        Return whether the partition was added to a fetcher.
        """
        mirrored.is_transient = re.fullmatch(self._source.config.transient_topics, topic.name or "") is not None
        # One broker may have stale metadata, so a topic counts as deleted only after each broker has been asked.
        if self._misses.get(mirrored.topic_id, 0) >= len(self._source.addresses()):
            self._unassign(mirrored)
            mirrored.orphan(check)
            return False
        if mirrored.state == COPYING and _is_outdated(mirrored, topic):
            return False
        if problem := _leader_problem(mirrored, topic):
            self._unassign(mirrored)
            mirrored.note_error(problem.text, problem.code)
            self.job.run_soon()
            return False
        there = topic.partitions[mirrored.index]
        leader = there.leader_id
        mirrored.checks_epochs = self._source.version(FetchRequest, leader) >= DIVERGING_EPOCH_SINCE
        if (leader, there.leader_epoch) == (self._leaders.get(mirrored), mirrored.leader_epoch):
            return False
        self._unassign(mirrored)
        mirrored.note_error("")  # the new leader must first confirm that its log has not diverged
        mirrored.leader_epoch = there.leader_epoch
        mirrored.retry_at_ms = 0
        self._leaders[mirrored] = leader
        if leader not in self._fetchers:
            reader = FetchingBroker(CONSUMER, lambda: CONSUMER, self._env.clock.monotonic_ms)
            send = partial(self._send, leader)
            config = self._env.configs.replication
            self._fetchers[leader] = ReplicaFetcher(
                leader, send, reader, config, throttle_of=lambda _: None, limit=self._throttle
            )
            self._fetchers[leader].peer = f"source broker {leader} of mirror {self._source.name}"
        self._fetchers[leader].add(mirrored)
        return True

    def _unassign(self, mirrored: MirroredPartition) -> None:
        if (leader := self._leaders.pop(mirrored, None)) is not None:
            self._fetchers[leader].remove(mirrored)

    def _measure(self, leader: int, check: str) -> None:
        """Ask one of the source's brokers for the high watermarks of its partitions.

        Fetch responses are not enough, because they leave out partitions that are idle, stopped or throttled.
        """
        asked = {(self._names[part.topic_id], part.index): part for part, id in self._leaders.items() if id == leader}
        topics: dict[str, ListOffsetsTopic] = {}
        for (name, index), mirrored in asked.items():
            wanted = ListOffsetsPartition(index, mirrored.leader_epoch, LATEST)
            topics.setdefault(name, ListOffsetsTopic(name)).partitions.append(wanted)

        def responded(response: Any) -> None:
            self._measuring.discard(leader)
            if isinstance(response, RequestFailure):
                return
            for topic in response.topics:
                for listed in topic.partitions:
                    mirrored = asked.get((topic.name, listed.partition_index))
                    if mirrored is not None and mirrored in self._leaders and not listed.error_code:
                        mirrored.note_source_offset(listed.offset)
                        mirrored.check = check

        self._measuring.add(leader)
        self._source.send(leader, ListOffsetsRequest(CONSUMER, topics=list(topics.values())), responded)

    def _send(self, leader: int, request: Any, then: Callable[[Any], None], _timeout_ms: int) -> None:
        """Send a fetcher's Fetch or ListOffsets request to the source, with the source's topic names."""
        if not isinstance(request, FetchRequest):
            request.topics[0].name = request.topics[0].name.removeprefix(self._prefix)
            self._source.send(leader, request, then)
            return
        # Apache Kafka up to 3.0 identifies the topics of a fetch by name, and later versions do so by id.
        topics: list[FetchTopic | ForgottenTopic] = [*request.topics, *request.forgotten_topics_data]
        for topic in topics:
            topic.topic = self._names.get(topic.topic_id, "")
        request.max_bytes = min(request.max_bytes, self._throttle.rate // RESPONSES_PER_SECOND + 1)
        self._source.send(leader, request, partial(self._fetched, leader, then), "fetch")

    def _fetched(self, leader: int, then: Callable[[Any], None], outcome: FetchResponse | RequestFailure) -> None:
        """Pass a Fetch response to its fetcher. If it has errors, refresh the source's metadata soon."""
        if isinstance(outcome, RequestFailure):
            address = self._source.brokers.get(leader)
            where = f"{address.host}:{address.port}" if address else leader
            cause = self._source.explain(address, outcome)
            code = code_of_failure(outcome, ProblemCode.FETCH_FAILED)
            for mirrored in (mirrored for mirrored, id in self._leaders.items() if id == leader):
                mirrored.note_error(f"cannot fetch from the source's broker {where}: {cause}", code)
            self.job.run_soon()
        else:
            if outcome.responses and outcome.responses[0].topic:
                ids = {name: id for id, name in self._names.items()}
                for topic in outcome.responses:
                    topic.topic_id = ids.get(topic.topic, topic.topic_id)
            if any(partition.error_code for topic in outcome.responses for partition in topic.partitions):
                self.job.run_soon()
        then(outcome)


def _is_gone(topic_id: bytes, topic: MetadataResponseTopic) -> bool:
    """Return whether the source's metadata says that the topic with this id was deleted or recreated."""
    if topic.error_code:
        return topic.error_code == ErrorCode.UNKNOWN_TOPIC_OR_PARTITION
    return topic.topic_id != topic_id


def _is_outdated(mirrored: MirroredPartition, topic: MetadataResponseTopic) -> bool:
    """Return whether the source's metadata has an older leader epoch than the one that a partition fetches in."""
    is_listed = topic.topic_id == mirrored.topic_id and mirrored.index < len(topic.partitions)
    return is_listed and topic.partitions[mirrored.index].leader_epoch < mirrored.leader_epoch


def _leader_problem(mirrored: MirroredPartition, topic: MetadataResponseTopic) -> MirrorProblem | None:
    """Return why the source's metadata names no usable leader for a partition, or None if it does."""
    if _is_gone(mirrored.topic_id, topic):
        return MirrorProblem("a broker of the source does not have this topic")
    if mirrored.index >= len(topic.partitions):
        text = error_name(topic.error_code) if topic.error_code else "the source does not have this partition"
        return MirrorProblem(text, code=code_of_error(topic.error_code))
    there = topic.partitions[mirrored.index]
    if there.leader_id < 0:
        return MirrorProblem("the partition has no leader at the source", code=ProblemCode.NO_SOURCE_LEADER)
    if 0 <= there.leader_epoch < mirrored.log.leader_epochs.latest:
        return MirrorProblem(
            "the source is in an older leader epoch than the copy; if it was restored, delete the copy of the topic"
        )
    return None

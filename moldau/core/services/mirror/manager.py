"""Starts and stops this node's work for each mirror according to the metadata, and reports its status."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, NamedTuple

from moldau.core.base.documents import load_struct
from moldau.core.metadata.controller.quorum_controller import QuorumController
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.mirrors.mirrored_topics import active_mirrors, topics_of
from moldau.core.metadata.mirrors.selected_schemas import raw_copy_notes
from moldau.core.protocol.mirror_problems import ProblemCode
from moldau.core.protocol.mirrors import (
    MIRROR_RESOURCE,
    PROMOTED,
    BrokerReport,
    MirrorConfig,
    MirrorProblem,
    SyncReport,
    is_stopping,
    mirror_config,
)
from moldau.core.replication.replica_manager import ReplicaManager
from moldau.core.services.mirror.group_sync import GroupSync
from moldau.core.services.mirror.metadata_sync import MetadataSync
from moldau.core.services.mirror.record_copier import RecordCopier
from moldau.core.services.mirror.source import MirrorSource

if TYPE_CHECKING:
    from moldau.core.coordinators.group.coordinator import GroupCoordinator
    from moldau.core.services.environment import ServiceEnvironment
    from moldau.core.services.share.services import ShareServices


class RunningMirror(NamedTuple):
    """The components that run one mirror on this node."""

    source: MirrorSource
    metadata: MetadataSync
    records: RecordCopier
    groups: GroupSync

    def close(self) -> None:
        self.metadata.job.cancel()
        self.groups.job.cancel()
        self.records.stop()
        self.source.links.close()


class MirrorManager:
    """Runs all mirrors that are not promoted yet."""

    def __init__(
        self,
        env: ServiceEnvironment,
        controller: QuorumController,
        replicas: ReplicaManager,
        groups: GroupCoordinator,
        share: ShareServices,
    ) -> None:
        self._env = env
        self._controller = controller
        self._replicas = replicas
        self._groups = groups
        self._share = share
        self.running: dict[str, RunningMirror] = {}
        self._is_closed = False

    def image_changed(self, image: MetadataImage, before: MetadataImage) -> None:
        """Apply new metadata. The replica manager must have applied it already."""
        if image.configs is not before.configs and not self._is_closed:
            self._reconfigure(active_mirrors(image))
        if image.configs is not before.configs or image.topics_by_id is not before.topics_by_id:
            for mirror in self.running.values():
                mirror.records.update()
                mirror.groups.update()

    def _reconfigure(self, configs: dict[str, MirrorConfig]) -> None:
        """Start, update and stop mirrors so that exactly those in `configs` run."""
        for name, mirror in list(self.running.items()):
            if name not in configs or _identity(configs[name]) != _identity(mirror.source.config):
                self.running.pop(name).close()
        env = self._env
        controller = self._controller
        for name, config in configs.items():
            if name not in self.running:
                source = MirrorSource(env, name, config, controller.settings.cluster_id)
                records = RecordCopier(env, self._replicas, source, controller)
                groups = GroupSync(env, controller, self._groups, self._share, source)
                self.running[name] = RunningMirror(source, MetadataSync(env, controller, source), records, groups)
            self.running[name].source.config = config

    def tick(self, now_ms: int) -> None:
        for mirror in list(self.running.values()):
            mirror.source.links.tick(now_ms)
            mirror.metadata.tick(now_ms)
            mirror.records.tick(now_ms)
            mirror.groups.tick(now_ms)

    def report(self, name: str) -> BrokerReport:
        """Return what this broker knows about an existing mirror."""
        image = self._controller.image
        mirror = self.running.get(name)
        config = mirror_config(image.config(MIRROR_RESOURCE, name))
        topics = {topic.name: len(topic.partitions) for topic in topics_of(image, name)}
        notes = raw_copy_notes(image, config) + _acl_notes_at_promotion(config)
        jobs = [SyncReport(config.check, notes)] if notes else []
        if mirror is None:
            return BrokerReport(state=config.state, topics=topics, partitions=[], jobs=jobs)
        partitions = [
            mirrored.report(config.stop_epoch if is_stopping(config, mirrored.topic) else 0)
            for mirrored in mirror.records.partitions
        ]
        return BrokerReport(
            state=config.state,
            topics=topics,
            partitions=partitions,
            jobs=jobs + self._job_reports(mirror),
            complete_digest=config.complete_digest,
            active_groups=list(mirror.groups.active_groups),
            active_topics=mirror.groups.active_groups,
            promoting=config.promoting,
        )

    def _job_reports(self, mirror: RunningMirror) -> list[SyncReport]:
        """Return the latest results of the controller's job and of this broker's jobs for a mirror."""
        config = mirror.source.config
        jobs = [load_struct(config.metadata_report, SyncReport), mirror.records.job.report, mirror.groups.job.report]
        if mirror.records.schemas is not None:
            jobs.append(mirror.records.schemas.job.report)
        if mirror.records.job.is_overdue(self._env.clock.monotonic_ms()):
            silence = MirrorProblem("cannot reach the source: it does not respond", code=ProblemCode.SOURCE_UNREACHABLE)
            jobs.append(SyncReport(None, [silence]))
        return jobs

    def close(self) -> None:
        """Stop all mirrors, because the node shuts down."""
        self._is_closed = True
        self._reconfigure({})


def _acl_notes_at_promotion(config: MirrorConfig) -> list[MirrorProblem]:
    """Return the last notes about a promoted mirror's ACLs. Clients miss their rights only once they have moved."""
    if config.state != PROMOTED:
        return []
    return [
        replace(note, text=f"at the promotion, {note.text}")
        for note in load_struct(config.metadata_report, SyncReport).problems
        if note.code == ProblemCode.ACL_DIFFERENCE
    ]


def _identity(config: MirrorConfig) -> tuple[object, ...]:
    """Return the settings that a running mirror cannot change without new connections."""
    return config.created_ms, config.servers, config.login, config.response_bytes_max

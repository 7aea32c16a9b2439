"""Copies a source's topics, configs and ACLs into the metadata. Only the active controller does this."""

from __future__ import annotations

import json
import re
from dataclasses import asdict, replace
from typing import TYPE_CHECKING

from moldau.core.base.batching import batched
from moldau.core.base.errors import some_of
from moldau.core.metadata.configs.config_records import change_records, too_long
from moldau.core.metadata.configs.config_view import ConfigSource
from moldau.core.metadata.controller.quorum_controller import QuorumController
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.mirrors.mirrored_topics import (
    mirror_of,
    name_prefix,
    outdated_brokers,
    topics_of,
)
from moldau.core.metadata.mirrors.name_acls import missing_grant_notes
from moldau.core.metadata.mirrors.selected_schemas import (
    closed_selection_notes,
    holds_selection,
    needs_selection,
    selection_id,
)
from moldau.core.metadata.mirrors.topic_sync import SourceTopic, TopicSync
from moldau.core.metadata.topics.topic_names import INTERNAL_TOPICS
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsResult,
)
from moldau.core.protocol.messages.metadata import MetadataResponse, MetadataResponseTopic
from moldau.core.protocol.mirror_problems import code_of_error
from moldau.core.protocol.mirrors import (
    MIRROR_RESOURCE,
    MIRRORING,
    PROMOTED_TOPIC,
    SCHEMAS_IDS,
    SCHEMAS_TOPIC,
    SELECTS_SCHEMAS,
    SOURCE_TENANTS,
    MirrorConfig,
    MirrorProblem,
    SyncReport,
    follows_source,
    is_excluded,
    is_selected,
    mirror_config,
    source_name,
)
from moldau.core.services.mirror.access_sync import AclCopier, SourceTenants, read_tenants
from moldau.core.services.mirror.group_config_sync import GroupConfigSync
from moldau.core.services.mirror.source import MirrorSource, error_name
from moldau.core.services.mirror.source_configs import are_hidden, describe_topics
from moldau.core.services.mirror.source_groups import SourceGroups
from moldau.core.services.mirror.source_versions import version_notes
from moldau.core.services.mirror.sync_job import Steps, SyncFailed, SyncJob
from moldau.security.tenants.settings import SCHEMAS_ID, TENANT_RESOURCE
from moldau.security.tenants.tenant import owner_of

if TYPE_CHECKING:
    from moldau.core.services.environment import ServiceEnvironment

TOPICS_PER_REQUEST = 20  # so that one response keeps the event loop busy for only a few milliseconds
# These topics are not mirrored, because their content is valid only in the cluster that wrote it.
_OF_ONE_CLUSTER = re.compile(r"__remote_log_metadata|(.*\.)?_moldau-applied(-.*)?")
_HIDDEN_CONFIGS = (
    "the source hides the settings of these topics, so new copies are not compacted and keep their records forever; "
    "allow describe-configs there, or set them here with topic.configs.local"
)


class MetadataSync:
    """Keeps the topics of one mirror equal to the source's. It stores its report in the metadata, for the brokers."""

    def __init__(self, env: ServiceEnvironment, controller: QuorumController, source: MirrorSource) -> None:
        self._env = env
        self._controller = controller
        self._source = source
        self._group_configs = GroupConfigSync(controller, source, lambda: self._may_write)
        self._acls = AclCopier(source, controller, env.configs.broker, self._append)
        self.job = SyncJob(source.name, self._run)
        self._stored_report = self.job.report
        self._holders: dict[bytes, set[int]] = {}  # the brokers with replicas of each copy, by topic id
        self._deleted_at: dict[bytes, int] = {}  # a metadata offset after the deletion of a copy, by topic id

    @property
    def _may_write(self) -> bool:
        """Whether this controller is active, and has not begun to promote or delete the mirror."""
        settings = self._controller.latest.config(MIRROR_RESOURCE, self._source.name)
        return self._controller.writer.active and settings.get("state") == MIRRORING

    @property
    def _latest_config(self) -> MirrorConfig:
        """The mirror's settings, including changes that are not committed yet."""
        return mirror_config(self._controller.latest.config(MIRROR_RESOURCE, self._source.name))

    def tick(self, now_ms: int) -> None:
        """Run the job when it is due, and store its result."""
        if not self._may_write:
            self.job.cancel()
            return
        report = self.job.report
        if report is not self._stored_report and report.check is not None:
            self._stored_report = report
            self._set_status("status.metadata", _encode(report))
        self.job.tick(self._source.config, now_ms)

    def _run(self) -> Steps[list[MirrorProblem]]:
        """Update the copies of the source's topics, ACLs and group configs."""
        source = self._source
        controller = self._controller
        metadata = yield from self._source.metadata(None)
        self._set_status("status.cluster.id", metadata.cluster_id or "")
        tenants = yield from read_tenants(source, metadata.cluster_id or "")
        if not tenants.are_hidden and not too_long(names := ",".join(tenants.shares)):
            self._set_status(SOURCE_TENANTS, names)
        if needs_selection(source.config) and not outdated_brokers(controller.latest):
            self._set_status(SELECTS_SCHEMAS, "true")
        problems = yield from self._sync_topics(metadata, tenants)
        if mirror_of(controller.latest, SCHEMAS_TOPIC) == source.name:
            problems += self._store_schemas_ids(tenants)
        problems += closed_selection_notes(controller.latest, source.config)
        if source.config.copies_acls:
            problems += yield from self._acls.run(metadata, tenants)
        problems += missing_grant_notes(controller.latest, source.name, source.config)
        problems += yield from self._group_configs.run(SourceGroups(source, metadata, controller.latest))
        return problems + tenants.notes(controller.latest) + version_notes(source) + self._selection_notes()

    def _selection_notes(self) -> list[MirrorProblem]:
        """Return notes about the copies that the mirror's patterns no longer select."""
        config = self._source.config
        names = sorted(topic.name for topic in topics_of(self._controller.latest, self._source.name))
        excluded = [name for name in names if is_excluded(config, name)]
        unselected = [
            name for name in names if name not in excluded and not is_selected(config, source_name(config, name))
        ]
        notes = {
            "these excluded topics get no further records; `moldau topic delete` removes their copies": excluded,
            "these topics no longer match `topics`, but are copied until you add them to topics.exclude": unselected,
        }
        return [MirrorProblem(f"{text}: {some_of(topics)}", is_note=True) for text, topics in notes.items() if topics]

    def _sync_topics(self, metadata: MetadataResponse, tenants: SourceTenants) -> Steps[list[MirrorProblem]]:
        """Read the configs of the selected topics, and update their copies."""
        topics = {
            topic.name: topic
            for topic in metadata.topics
            if topic.name and self._is_selected(topic, self._source.config)
        }
        problems: list[MirrorProblem] = []
        exposed = {name for name in topics if tenants.lacks_owner(self._controller.latest, name)}
        if exposed and self._env.configs.broker.allow_everyone_without_acl:
            text = "everyone could read these topics here (allow.everyone.if.no.acl.found); create their tenants first"
            problems.append(MirrorProblem(f"{text}: {some_of(sorted(exposed))}"))
            topics = {name: topic for name, topic in topics.items() if name not in exposed}
        image = self._controller.latest
        unrelated = tenants.unrelated(image, self._source.config)
        if colliding := {name for name in topics if owner_of(unrelated, name) and not mirror_of(image, name)}:
            text = "local tenants that the source lacks would own these topics; use topics.exclude or --tenant"
            problems.append(MirrorProblem(f"{text}: {some_of(sorted(colliding))}"))
        hidden = []
        for names in batched(sorted(topics.keys() - colliding), TOPICS_PER_REQUEST):
            results = yield from describe_topics(self._source, names)
            config = self._latest_config
            for result in results:
                topic = topics[result.resource_name]
                if not self._is_selected(topic, config):
                    continue  # its promotion began while the source was asked
                if problem := self._sync_topic(topic, result, config):
                    problems.append(replace(problem, topic=name_prefix(config) + result.resource_name))
                elif are_hidden(result):
                    hidden.append(result.resource_name)
        if hidden:
            problems.append(MirrorProblem(f"{_HIDDEN_CONFIGS}: {some_of(hidden)}", is_note=True))
        return problems

    def _store_schemas_ids(self, tenants: SourceTenants) -> list[MirrorProblem]:
        """Store each tenant's id from the source cluster. The id is needed to find the tenant's copied schemas."""
        if tenants.are_hidden:
            return [
                MirrorProblem("to copy the tenants' schemas, the login needs describe-configs on the source cluster")
            ]
        if not too_long(pairs := ",".join(map(":".join, tenants.schemas_ids.items()))):
            # Also keep the ids with the mirror, because a tenant may be created here only after the source is lost.
            self._set_status(SCHEMAS_IDS, pairs)
        for name, id in tenants.schemas_ids.items():
            if before := self._controller.latest.config(TENANT_RESOURCE, name):
                self._append(change_records(TENANT_RESOURCE, name, before, {**before, SCHEMAS_ID: id}))
        return []

    def _is_selected(self, topic: MetadataResponseTopic, config: MirrorConfig) -> bool:
        """Return whether the mirror copies a topic of the source. An existing copy need not match `topics`."""
        image = self._controller.latest
        name = topic.name or ""
        copy_name = name_prefix(config) + name
        is_promoted = PROMOTED_TOPIC + copy_name in image.config(MIRROR_RESOURCE, self._source.name)
        if is_promoted or not follows_source(config, copy_name):
            return False
        if mirror_of(image, copy_name) == self._source.name:
            return True
        if topic.is_internal or name in INTERNAL_TOPICS or copy_name == self._env.configs.audit.topic:
            return False
        return is_selected(config, name) and not _OF_ONE_CLUSTER.fullmatch(name)

    def _sync_topic(
        self, topic: MetadataResponseTopic, configs: DescribeConfigsResult, config: MirrorConfig
    ) -> MirrorProblem | None:
        """Create or update the copy of one topic. Return the problem that prevents it, if any."""
        if (configs.error_code and not are_hidden(configs)) or not topic.partitions:
            error = configs.error_code or topic.error_code
            text = f"the source does not describe the settings of topic {topic.name}: {error_name(error)}"
            return MirrorProblem(text, code=code_of_error(error))
        copy_name = name_prefix(config) + configs.resource_name
        copy_id = topic.topic_id
        if holds_selection(config, copy_name):
            copy_id = selection_id(self._controller.latest, copy_name, copy_id)
        elif topic.name == SCHEMAS_TOPIC and needs_selection(config) and not outdated_brokers(self._controller.latest):
            return None  # the settings have just changed, and the next run selects the schemas
        if holders := self._stale_holders(copy_id):
            text = f"topic {topic.name} is copied again once broker {min(holders)} has deleted its old replica"
            return MirrorProblem(f"{text}; if that broker is down, start or unregister it")
        rows = [row for row in configs.configs if row.value is not None]
        original = SourceTopic(
            configs.resource_name,
            copy_id,
            leader_epochs=tuple(partition.leader_epoch for partition in topic.partitions),
            replication_factor=min(len(partition.replica_nodes) for partition in topic.partitions),
            overrides={row.name: row.value or "" for row in rows if row.config_source == ConfigSource.TOPIC},
            effective={row.name: row.value or "" for row in rows},
            hides_configs=are_hidden(configs),
        )
        env = self._env
        source = self._source
        controller = self._controller
        defaults = controller.topic_defaults()
        sync = TopicSync(
            mirror=source.name,
            config=source.config,
            source=original,
            defaults=defaults,
            random=env.random,
            wall_ms=env.clock.wall_ms(),
        )
        for step in (sync.delete_replaced, sync.create_or_adopt, sync.add_partitions, sync.update_configs):
            outcome = step(controller.latest, controller.topic_policy())
            if isinstance(outcome, MirrorProblem):
                return outcome
            if not self._append(outcome):
                raise SyncFailed("the controller cannot write the metadata")
        return None

    def _stale_holders(self, topic_id: bytes) -> set[int]:
        """Return the brokers that may still have a replica of a mirrored topic that was deleted here.

        If the topic is mirrored again, it gets the same topic id. A broker that has missed the deletion would then keep
        its old records.
        """
        image = self._controller.latest
        if local := image.topics_by_id.get(topic_id):
            self._holders[topic_id] = {id for partition in local.partitions for id in partition.replicas}
            self._deleted_at.pop(topic_id, None)
        elif topic_id in self._holders:
            offset = self._deleted_at.setdefault(topic_id, image.offset)
            behind = self._controller.membership.brokers_behind(offset)
            if topic_id not in self._controller.image.topics_by_id:
                behind.discard(self._controller.broker_id)  # a single node sends no heartbeats
            return self._holders[topic_id] & behind
        return set()

    def _set_status(self, key: str, text: str) -> None:
        before = self._controller.latest.config(MIRROR_RESOURCE, self._source.name)
        self._append(change_records(MIRROR_RESOURCE, self._source.name, before, {**before, key: text}))

    def _append(self, records: list[MetadataRecord]) -> bool:
        """Append records to the metadata log, and return whether that succeeded."""
        return not records or (self._may_write and self._controller.writer.append(records) is None)


def _encode(report: SyncReport) -> str:
    """Return a report as JSON, with as many problems as fit into one config value."""
    count = len(report.problems)
    text = json.dumps(asdict(report))
    while too_long(text):
        count //= 2
        cut = report.problems[count:]
        summary = f"{len(cut)} more problems are in the active controller's log"
        rest = MirrorProblem(summary, is_note=all(problem.is_note for problem in cut))
        text = json.dumps(asdict(SyncReport(report.check, [*report.problems[:count], rest])))
    return text

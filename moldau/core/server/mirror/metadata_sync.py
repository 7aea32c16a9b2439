"""Copies a source's topics, configs and ACLs into the metadata. Only the active controller does this."""

from __future__ import annotations

import json
import logging
import re
from dataclasses import asdict
from typing import TYPE_CHECKING

from moldau.core.base.batching import batched
from moldau.core.base.errors import some_of
from moldau.core.metadata.configs.config_records import change_records, too_long
from moldau.core.metadata.configs.config_view import ConfigSource
from moldau.core.metadata.controller.quorum_controller import QuorumController
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.metadata.mirrors.mirrored_topics import mirror_of, topics_of
from moldau.core.metadata.mirrors.topic_mapping import is_misplaced, local_name, translate_id
from moldau.core.metadata.mirrors.topic_sync import SourceTopic, TopicSync
from moldau.core.metadata.topics.topic_names import INTERNAL_TOPICS
from moldau.core.protocol.messages.describe_configs import (
    VIEW_CONFIG,
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResult,
)
from moldau.core.protocol.messages.metadata import MetadataResponse, MetadataResponseTopic
from moldau.core.protocol.mirrors import (
    MIRROR_RESOURCE,
    MIRRORING,
    SCHEMAS_IDS,
    SCHEMAS_TOPIC,
    SOURCE_TENANTS,
    MirrorProblem,
    SyncReport,
    is_selected,
)
from moldau.core.protocol.stored.metadata import RemoveTopicRecord
from moldau.core.server.mirror.access_sync import SourceTenants, copy_acls, read_tenants
from moldau.core.server.mirror.group_config_sync import GroupConfigSync
from moldau.core.server.mirror.source import MirrorSource, error_name
from moldau.core.server.mirror.source_groups import SourceGroups
from moldau.core.server.mirror.sync_job import Steps, SyncFailed, SyncJob
from moldau.security.tenants.settings import SCHEMAS_ID, TENANT_RESOURCE
from moldau.security.tenants.tenant import owner_of

if TYPE_CHECKING:
    from moldau.core.server.node.environment import NodeEnvironment

log = logging.getLogger("moldau.mirror")

TOPICS_PER_REQUEST = 20  # so that one response keeps the event loop busy for only a few milliseconds
# These topics are not mirrored, because their content is valid only in the cluster that wrote it.
_OF_ONE_CLUSTER = re.compile(r"__remote_log_metadata|(.*\.)?_moldau-applied(-.*)?")


class MetadataSync:
    """Keeps the topics of one mirror equal to the source's. It stores its report in the metadata, for the brokers."""

    def __init__(self, env: NodeEnvironment, controller: QuorumController, source: MirrorSource) -> None:
        self._env = env
        self._controller = controller
        self._source = source
        self._group_configs = GroupConfigSync(controller, source, lambda: self._may_write)
        self.job = SyncJob(source.name, self._run)
        self._stored_report = self.job.report
        self._holders: dict[bytes, set[int]] = {}  # the brokers with replicas of each copy, by topic id
        self._deleted_at: dict[bytes, int] = {}  # a metadata offset after the deletion of a copy, by topic id

    @property
    def _may_write(self) -> bool:
        """Whether this controller is active, and has not begun to promote or delete the mirror."""
        settings = self._controller.latest.config(MIRROR_RESOURCE, self._source.name)
        return self._controller.writer.active and settings.get("state") == MIRRORING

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
        source, controller = self._source, self._controller
        metadata = yield from self._source.metadata(None)
        self._set_status("status.cluster.id", metadata.cluster_id or "")
        tenants = yield from read_tenants(source, metadata.cluster_id or "")
        if not tenants.are_hidden and not too_long(names := ",".join(tenants.shares)):
            self._set_status(SOURCE_TENANTS, names)
        problems = yield from self._sync_topics(metadata, tenants)
        problems += self._delete_misplaced(metadata)
        if mirror_of(controller.latest, SCHEMAS_TOPIC) == source.name:
            problems += self._store_schemas_ids(tenants)
        if source.config.copies_acls:
            problems += yield from copy_acls(source, tenants, controller, self._env.configs.broker, self._append)
        problems += yield from self._group_configs.run(SourceGroups(source, metadata, controller.latest))
        return problems + tenants.notes(controller.latest)

    def _sync_topics(self, metadata: MetadataResponse, tenants: SourceTenants) -> Steps[list[MirrorProblem]]:
        """Read the configs of the selected topics, and update their copies."""
        topics = {topic.name: topic for topic in metadata.topics if topic.name and self._is_selected(topic)}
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
        for names in batched(sorted(topics.keys() - colliding), TOPICS_PER_REQUEST):
            resources = [DescribeConfigsResource(ResourceType.TOPIC, name, None) for name in names]
            response = yield from self._source.ask_any(DescribeConfigsRequest(resources))
            # A broker returns the declaration of a view only if the request names that config.
            resources = [DescribeConfigsResource(ResourceType.TOPIC, name, [VIEW_CONFIG]) for name in names]
            views = yield from self._source.ask_any(DescribeConfigsRequest(resources))
            declarations = {result.resource_name: result.configs for result in views.results}
            for result in response.results:
                result.configs = [*result.configs, *declarations.get(result.resource_name, ())]
                if problem := self._sync_topic(topics[result.resource_name], result):
                    problems.append(problem)
        return problems

    def _delete_misplaced(self, metadata: MetadataResponse) -> list[MirrorProblem]:
        """Delete the copies of schemas that are in the wrong place. Report those that cannot be replaced."""
        config = self._source.config
        image = self._controller.latest
        source_ids = {topic.topic_id for topic in metadata.topics if topic.partitions}
        problems = []
        for topic in topics_of(image, self._source.name):
            if not is_misplaced(config, topic.name):
                continue
            successor = local_name(image, config, SCHEMAS_TOPIC)
            if translate_id(config, topic.name, topic.id) not in source_ids or not mirror_of(image, successor):
                text = f"topic {topic.name} has unselected schemas, but may be their only copy; save and delete it"
                problems.append(MirrorProblem(text))
            elif self._append([RemoveTopicRecord(topic_id=topic.id)]):
                log.warning(
                    "mirror %s: deleted the copy %s; see the setting schemas.raw", self._source.name, topic.name
                )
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

    def _is_selected(self, topic: MetadataResponseTopic) -> bool:
        """Return whether a topic of the source belongs to the mirror. An existing copy stays until it is deleted."""
        config, name = self._source.config, topic.name or ""
        copy_name = local_name(self._controller.latest, config, name)
        if mirror_of(self._controller.latest, copy_name) == self._source.name:
            return True
        if topic.is_internal or name in INTERNAL_TOPICS or copy_name == self._env.configs.audit.topic:
            return False
        return is_selected(config, name) and not _OF_ONE_CLUSTER.fullmatch(name)

    def _sync_topic(self, topic: MetadataResponseTopic, configs: DescribeConfigsResult) -> MirrorProblem | None:
        """Create or update the copy of one topic. Return the problem that prevents it, if any."""
        if configs.error_code or not topic.partitions:
            why = error_name(configs.error_code or topic.error_code)
            return MirrorProblem(f"the source does not describe the settings of topic {topic.name}: {why}")
        copy_name = local_name(self._controller.latest, self._source.config, configs.resource_name)
        copy_id = translate_id(self._source.config, copy_name, topic.topic_id)
        if holders := self._stale_holders(copy_id):
            text = f"topic {topic.name} is copied again once broker {min(holders)} has deleted its old replica"
            return MirrorProblem(f"{text}; if that broker is down, start or unregister it")
        rows = [row for row in configs.configs if row.value is not None]
        original = SourceTopic(
            configs.resource_name,
            copy_id,
            tuple(partition.leader_epoch for partition in topic.partitions),
            min(len(partition.replica_nodes) for partition in topic.partitions),
            {row.name: row.value or "" for row in rows if row.config_source == ConfigSource.TOPIC},
            {row.name: row.value or "" for row in rows},
        )
        env, source, controller = self._env, self._source, self._controller
        defaults = controller.settings.defaults
        sync = TopicSync(source.name, source.config, original, defaults, env.random, env.clock.wall_ms(), copy_name)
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
    count, text = len(report.problems), json.dumps(asdict(report))
    while too_long(text):
        count //= 2
        cut = report.problems[count:]
        summary = f"{len(cut)} more problems are in the active controller's log"
        rest = MirrorProblem(summary, is_note=all(problem.is_note for problem in cut))
        text = json.dumps(asdict(SyncReport(report.check, [*report.problems[:count], rest])))
    return text

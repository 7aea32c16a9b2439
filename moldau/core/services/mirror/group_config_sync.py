"""Copies the configs of a source's groups, such as their dead-letter topics, as a step of the controller's job."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.coordinators.group.requests import CONSUMER_TYPE, SHARE_TYPE
from moldau.core.metadata.configs.config_alteration import AlterConfigOp, ConfigAlteration, ConfigChange
from moldau.core.metadata.configs.config_view import ConfigSource
from moldau.core.metadata.configs.resource_configs import group_options
from moldau.core.metadata.controller.quorum_controller import QuorumController
from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.metadata.mirrors.mirrored_topics import promoted_topics
from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsResource,
    DescribeConfigsResult,
)
from moldau.core.protocol.mirrors import ALL_TOPICS, MirrorProblem
from moldau.core.services.mirror.source import MirrorSource, error_name
from moldau.core.services.mirror.source_configs import describe_configs
from moldau.core.services.mirror.source_groups import SourceGroups, request_batches
from moldau.core.services.mirror.sync_job import Steps

_NOT_COPIED = "the settings of these groups are not copied"
_DENIED = (
    f"{_NOT_COPIED}, so a read_committed share group would get aborted records here "
    "(the login lacks the right describe-configs on them)"
)
RUNS_PER_RETRY = 4  # denied group configs are requested again once in this many runs


@dataclass(slots=True)
class GroupConfigSync:
    """Copies the configs of share groups and KIP-848 groups from a mirror's source.

    If configs cannot be copied, the mirror's status gets a note, but the mirror still counts as healthy.
    """

    controller: QuorumController
    source: MirrorSource
    may_write: Callable[[], bool]
    # The groups whose configs the source has denied, each with the value of the mirror's `check` setting at that time.
    # They are requested again only rarely, or when that setting changes. Asking in every run would fill the source's
    # audit log.
    denied: dict[str, str] = field(default_factory=dict)
    runs: int = 0

    def run(self, reader: SourceGroups) -> Steps[list[MirrorProblem]]:
        config = self.source.config
        listed = yield from reader.list_groups()
        self.runs += 1
        if self.runs % RUNS_PER_RETRY == 0:
            self.denied.clear()
        self.denied = {name: check for name, check in self.denied.items() if check == config.check and name in listed}
        groups = [group for group in listed.values() if group.kind in (SHARE_TYPE, CONSUMER_TYPE)]
        for batch in request_batches(group for group in groups if group.name not in self.denied):
            names = [group.name for group in batch]
            if config.topics != ALL_TOPICS or promoted_topics(self.controller.latest, self.source.name):
                offsets = yield from reader.offsets(batch)
                names = [name for name in names if offsets.get(name)]
            resources = [DescribeConfigsResource(ResourceType.GROUP, name, None) for name in names]
            for result in (yield from describe_configs(self.source, resources)):
                if result.error_code == ErrorCode.GROUP_AUTHORIZATION_FAILED:
                    self.denied[result.resource_name] = config.check
                elif why := (yield from self._store(reader.prefix + result.resource_name, result)):
                    reader.report(f"{_NOT_COPIED} ({why})", result.resource_name, is_note=True)
        for name in self.denied:
            reader.report(_DENIED, name, is_note=True)
        return reader.problems

    def _store(self, group_id: str, result: DescribeConfigsResult) -> Steps[str]:
        """Replace a group's configs if the source's differ. Return why that failed, or an empty string."""
        if result.error_code:
            return error_name(result.error_code)
        rows = (row for row in result.configs if row.config_source == ConfigSource.GROUP)
        settings = {row.name: row.value or "" for row in rows if row.name in group_options()}
        if settings == self.controller.latest.config(ResourceType.GROUP, group_id) or not self.may_write():
            return ""
        changes = [ConfigChange(key, AlterConfigOp.SET, text) for key, text in settings.items()]
        alteration = ConfigAlteration(ResourceType.GROUP, group_id, changes, whole=True)
        outcome = yield self.controller.alter_configs([alteration], {})
        refusal = outcome if isinstance(outcome, Refusal) else outcome[0]
        return "" if refusal is None else refusal.message or refusal.code.name

"""Copies the offsets of a source's consumer groups and share groups. Each broker copies the groups it coordinates.

A copied offset may be above the end of the local log. Promoting the mirror caps such offsets.

Unless a promotion is forced, it needs proof that all offsets were copied. The promotion therefore changes the mirror's
`check` setting, which makes each broker copy the offsets again. If a broker then reports no problem, it has copied all
offsets that were committed before the setting changed.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from moldau.core.base.documents import load_struct
from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.coordinators.group.config import OFFSETS_TOPIC
from moldau.core.coordinators.group.copied_offsets import IN_USE, OUTDATED, SourceOffsets, copied_keys
from moldau.core.coordinators.group.requests import SHARE_TYPE, WRONG_GROUP_TYPE, OffsetToCommit
from moldau.core.coordinators.pending_results import gather_pending
from moldau.core.coordinators.share.operations import SUMMARIZE
from moldau.core.coordinators.share.state import SharePartitionKey
from moldau.core.metadata.controller.quorum_controller import QuorumController
from moldau.core.metadata.features import SHARE_VERSION
from moldau.core.metadata.image.metadata_image import NO_LEADER
from moldau.core.protocol.messages.read_share_group_state_summary import PartitionData
from moldau.core.protocol.mirror_problems import ProblemCode
from moldau.core.protocol.mirrors import MIRRORING, OUTDATED_GROUPS, MirrorProblem, SyncReport
from moldau.core.services.mirror.source import MirrorSource
from moldau.core.services.mirror.source_groups import SourceGroup, SourceGroups, request_batches
from moldau.core.services.mirror.sync_job import Steps, SyncFailed, SyncJob, next_turn
from moldau.core.services.share.group_state import first_error

if TYPE_CHECKING:
    from moldau.core.coordinators.group.coordinator import GroupCoordinator
    from moldau.core.services.environment import ServiceEnvironment
    from moldau.core.services.share.services import ShareServices

CREATION_TIMEOUT_MS = 2000
# Suffixes for dummy group names, which test whether all of the source's coordinators are available. The names have
# consecutive hashes, so they reach every partition of an offsets topic with up to 200 partitions.
_PROBES = [f"-mirror-probe-{number // 31}{chr(ord('A') + number % 31)}" for number in range(200)]
_REASONS = {
    IN_USE: "these groups have consumed in this cluster, and keep their own offsets",
    OUTDATED: OUTDATED_GROUPS,
    WRONG_GROUP_TYPE: "these groups have another type here than at the source; delete them here",
    ErrorCode.UNKNOWN_LEADER_EPOCH: "the offsets of these groups wait for a leader epoch that has not begun here",
    ErrorCode.UNSUPPORTED_VERSION: "run `moldau cluster upgrade --feature share.version=1` to copy these share groups",
}


class GroupSync:
    """Copies group offsets for one mirror.

    `active_groups` has the mirrored topics of each group that has members at the source.
    """

    def __init__(
        self,
        env: ServiceEnvironment,
        controller: QuorumController,
        groups: GroupCoordinator,
        share: ShareServices,
        source: MirrorSource,
    ) -> None:
        self._env = env
        self._controller = controller
        self._groups = groups
        self._share = share
        self._source = source
        self._config = source.config
        self._leaders: list[int] = []  # by partition of the local offsets topic
        # The last value of the mirror's `check` setting for which all of the source's coordinators were available.
        self._probed_check = ""
        # For each group, the last value of the `check` setting for which the group had no open transaction.
        self._stable_checks: dict[str, str] = {}
        self.active_groups: dict[str, list[str]] = {}
        self.job = SyncJob(source.name, self._run)

    def update(self) -> None:
        """Apply new metadata. Abandon the current run if the mirror stops or a local coordinator has moved."""
        config = self._source.config
        topic = self._controller.image.topics_by_name.get(OFFSETS_TOPIC)
        is_promoting = config.promoting != self._config.promoting
        # A new value of the `check` setting requests a complete copy. Take the value from the controller's report, not
        # from the setting. Until the report shows the new value, some topics may not have been created here.
        self._config = replace(config, check=load_struct(config.metadata_report, SyncReport).check or "")
        leaders = [partition.leader for partition in topic.partitions] if topic else []
        if config.state != MIRRORING or is_promoting or leaders != self._leaders:
            self.job.cancel()
        self._leaders = leaders

    def tick(self, now_ms: int) -> None:
        if self._config.state == MIRRORING and self._controller.broker_id in self._controller.image.brokers:
            self.job.tick(self._config, now_ms)

    def _run(self) -> Steps[list[MirrorProblem]]:
        """Copy the offsets of all groups that this broker coordinates."""
        check = self._config.check
        metadata = yield from self._source.metadata(None)
        reader = SourceGroups(self._source, metadata, self._controller.image)
        listed = yield from reader.list_groups()
        if check != self._probed_check:
            # ListGroups silently omits groups whose coordinator is down. Detect that by looking up the coordinators of
            # dummy groups. Their names start with a visible group's name, because the login's ACLs may cover only a
            # prefix.
            visible = min(listed, key=len, default="moldau")
            yield from reader.locate([visible + ending for ending in _PROBES])
            if not reader.problems:
                self._probed_check = check
        if listed and not self._leaders:
            yield self._controller.ensure_topics([OFFSETS_TOPIC])
            timeout: Pending[bool] = Pending()
            self._env.later(CREATION_TIMEOUT_MS, partial(timeout.complete, True))
            yield timeout  # when the topic appears, `update` abandons this run and a new run starts
            raise SyncFailed(f"cannot create {OFFSETS_TOPIC} for the group offsets; see this broker's log")
        if NO_LEADER in self._leaders:
            reader.report("some groups have no coordinator here, because a partition has no leader", OFFSETS_TOPIC)
        groups = yield from self._own_groups(reader, listed)
        self._stable_checks = {group.name: self._stable_checks.get(group.name, "") for group in groups}
        if any(group.kind == SHARE_TYPE for group in groups):
            yield from reader.read_ends()
        active: dict[str, list[str]] = {}
        for batch in request_batches(groups):
            # Require stable offsets only once after each change of the `check` setting. A busy group is nearly always
            # in a transaction, and the offsets of its committed transactions must still be copied.
            if unchecked := [group for group in batch if self._stable_checks[group.name] != check]:
                stable = yield from reader.offsets(unchecked, stable=True)
                self._stable_checks |= dict.fromkeys(stable, check)
            offsets = yield from reader.offsets(batch)
            for group in batch:
                if group.has_members and (rows := offsets.get(group.name)):
                    active[reader.prefix + group.name] = sorted({row.topic for row in rows})
            yield from self._store(reader, offsets, is_share=batch[0].kind == SHARE_TYPE)
        self.active_groups = active
        return reader.problems

    def _own_groups(self, reader: SourceGroups, listed: dict[str, SourceGroup]) -> Steps[list[SourceGroup]]:
        """Return the source cluster's groups whose offsets this broker must copy.

        Each broker handles the groups that it coordinates. A group that was copied earlier is included even if it is
        now missing from the source's list.
        """
        unlisted: list[str] = []
        for shard in self._groups.shards():
            for group_id in [*shard.groups, *shard.consumers.by_id]:
                name = group_id.removeprefix(reader.prefix)
                if name not in listed and copied_keys(shard, group_id, reader.topics):
                    unlisted.append(name)
            yield next_turn(self._env.soon)
        groups = yield from reader.locate(unlisted)
        for batch in request_batches(listed.values()):
            for group in batch:
                if self._leaders[self._groups.partition_for(reader.prefix + group.name)] == self._controller.broker_id:
                    groups.append(group)
            yield next_turn(self._env.soon)
        return groups

    def _store(self, reader: SourceGroups, offsets: dict[str, list[OffsetToCommit]], *, is_share: bool) -> Steps[None]:
        """Pass the offsets of some groups to the local coordinators, and report the groups that were not updated."""
        replies: dict[str, ErrorCode | Pending[ErrorCode]] = {}
        for name, rows in offsets.items():
            yield next_turn(self._env.soon)
            group_id = reader.prefix + name
            topics = reader.topics
            if is_share:
                replies[group_id] = (yield from self._store_starts(group_id, rows)) if rows else ErrorCode.NONE
            elif any(row.leader_epoch > topics[row.topic].partitions[row.partition].leader_epoch for row in rows):
                # The offset has a newer leader epoch than the local partition. A consumer that resumed from it would
                # reject this cluster's metadata as outdated.
                replies[group_id] = ErrorCode.UNKNOWN_LEADER_EPOCH
            else:
                replies[group_id] = self._groups.copy(SourceOffsets(group_id, topics, rows, self._config.created_ms))
        codes = yield gather_pending(list(replies.values()))
        for group_id, code in zip(replies, codes, strict=True):
            if code:
                text = _REASONS.get(code, f"cannot store the offsets of these groups ({code.name})")
                kind = ProblemCode.OUTDATED_GROUPS if code == OUTDATED else ProblemCode.OTHER
                reader.report(text, group_id, is_note=code in (IN_USE, OUTDATED), code=kind)

    def _store_starts(self, group_id: str, rows: Sequence[OffsetToCommit]) -> Steps[ErrorCode]:
        """Set the start offsets of a share group that differ from the source's.

        If the group has had members here since the mirror was created, its start offsets are never lowered.
        """
        if not self._controller.image.features.get(SHARE_VERSION):
            return ErrorCode.UNSUPPORTED_VERSION
        group = yield self._groups.change_share_group(group_id, lambda _draft, _image: None, create=True)
        if isinstance(group, Refusal):
            return WRONG_GROUP_TYPE if group.code is ErrorCode.GROUP_ID_NOT_FOUND else group.code
        has_moved = bool(group.members) or group.target.assignment_timestamp >= self._config.created_ms
        starts = {(row.topic_id, row.partition): row.offset for row in rows}
        initialized = group.initialized
        keys = [SharePartitionKey(group_id, id, index) for id, index in starts if index in initialized.get(id, ())]
        states = yield gather_pending(
            [self._share.persister.run(SUMMARIZE, key, PartitionData(key.partition)) for key in keys]
        )
        for key, state in zip(keys, states, strict=True):
            if state.error_code:
                return ErrorCode(state.error_code)
            if state.start_offset == starts[key[1:]] or (has_moved and state.start_offset > starts[key[1:]]):
                del starts[key[1:]]
        if starts and group.members:
            return OUTDATED
        if starts:
            results = yield self._share.states.alter(group_id, starts)
            if error := results if isinstance(results, Refusal) else first_error(results):
                return error.code
        return IN_USE if has_moved else ErrorCode.NONE

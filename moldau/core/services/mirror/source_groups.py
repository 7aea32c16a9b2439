"""Reads the groups of a mirror's source and their offsets. Groups that the login may not describe are left out."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from moldau.core.base.batching import batched
from moldau.core.base.errors import ErrorCode, some_of
from moldau.core.coordinators.group.requests import CLASSIC_TYPE, NO_EPOCH, SHARE_TYPE, OffsetToCommit
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.mirrors.mirrored_topics import name_prefix, topics_of
from moldau.core.metadata.mirrors.selected_schemas import holds_selection
from moldau.core.net.node_client import RequestFailure
from moldau.core.protocol.messages.describe_share_group_offsets import (
    DescribeShareGroupOffsetsRequest,
    DescribeShareGroupOffsetsRequestGroup,
    DescribeShareGroupOffsetsResponsePartition,
)
from moldau.core.protocol.messages.find_coordinator import FindCoordinatorRequest
from moldau.core.protocol.messages.list_groups import ListGroupsRequest
from moldau.core.protocol.messages.list_offsets import ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic
from moldau.core.protocol.messages.metadata import MetadataResponse
from moldau.core.protocol.messages.offset_fetch import (
    OffsetFetchRequest,
    OffsetFetchRequestGroup,
    OffsetFetchResponseGroup,
)
from moldau.core.protocol.mirror_problems import ProblemCode, code_of_error
from moldau.core.protocol.mirrors import PENDING_OFFSETS, MirrorProblem, follows_source
from moldau.core.services.mirror.source import MirrorSource, code_of_failure, error_name
from moldau.core.services.mirror.source_versions import SEVERAL_GROUPS_SINCE, SEVERAL_KEYS_SINCE, STABLE_OFFSETS_SINCE
from moldau.core.services.mirror.sync_job import Steps
from moldau.security.tenants.tenant import NAME_SEPARATOR, owner_of

GROUPS_PER_REQUEST = 50  # so that one response keeps the event loop busy for only a few milliseconds
_CONSUMER, _LATEST, _READ_COMMITTED = -1, -1, 1  # the replica id, timestamp and isolation level for ListOffsets
_HIDDEN = (ErrorCode.GROUP_AUTHORIZATION_FAILED, ErrorCode.GROUP_ID_NOT_FOUND)


class SourceGroup(NamedTuple):
    """A group at a mirror's source, with the id of its coordinator there."""

    name: str
    broker: int
    kind: str = CLASSIC_TYPE
    has_members: bool = False


def request_batches(groups: Iterable[SourceGroup]) -> Iterator[Sequence[SourceGroup]]:
    """Split groups into batches whose offsets can be read with one request."""
    alike: dict[tuple[int, bool], list[SourceGroup]] = {}
    for group in groups:
        alike.setdefault((group.broker, group.kind == SHARE_TYPE), []).append(group)
    for members in alike.values():
        yield from batched(members, GROUPS_PER_REQUEST)


class SourceGroups:
    """Reads the source's groups during one run of a job, and collects the problems of that run.

    `topics` has the mirror's topics that the source still has with the same id, by their names in this cluster.
    """

    def __init__(self, source: MirrorSource, metadata: MetadataResponse, image: MetadataImage) -> None:
        self._source = source
        self.prefix = name_prefix(source.config)
        ids = {topic.topic_id for topic in metadata.topics if topic.partitions}
        self.topics = {
            topic.name: topic
            for topic in topics_of(image, source.name)
            if topic.id in ids and follows_source(source.config, topic.name)
        }
        self._names = {topic.topic_id: self.prefix + (topic.name or "") for topic in metadata.topics}
        self.consumed: dict[str, set[str]] = {}  # all topics of each group whose offsets were read, with `prefix`
        related = {source.config.tenant, *source.config.source_tenants}
        related |= {name.partition(NAME_SEPARATOR)[0] for name in self.topics if NAME_SEPARATOR in name}
        self._unrelated_tenants = {name: tenant for name, tenant in image.tenants.items() if name not in related}
        self._source_topics = [topic for topic in metadata.topics if self._names[topic.topic_id] in self.topics]
        self._ends: dict[tuple[str, int], int] = {}  # the source's end offsets, by local topic name and partition
        self._silent_brokers: set[int] = set()
        self._reported: dict[tuple[str, bool, str], set[str]] = {}

    def report(self, text: str, subject: str, *, is_note: bool = False, code: str = "") -> None:
        """Record a problem with a group or a broker. All subjects with the same text share one message."""
        self._reported.setdefault((text, is_note, code), set()).add(subject)

    @property
    def problems(self) -> list[MirrorProblem]:
        return [
            MirrorProblem(f"{text}: {some_of(sorted(subjects))}", is_note=is_note, code=code)
            for (text, is_note, code), subjects in self._reported.items()
        ]

    def list_groups(self) -> Steps[dict[str, SourceGroup]]:
        """Return the groups of all the source's brokers, by name."""
        groups = {}
        answers = {broker: self._source.ask(broker, ListGroupsRequest()) for broker in sorted(self._source.brokers)}
        for broker, answer in answers.items():
            response = yield answer
            if self._has_responded(broker, response) and self._is_readable(f"broker {broker}", response.error_code):
                for row in response.groups:
                    has_members = row.group_state.lower() not in ("", "empty", "dead")
                    groups[row.group_id] = SourceGroup(row.group_id, broker, row.group_type.lower(), has_members)
        for name in [name for name in groups if owner_of(self._unrelated_tenants, self.prefix + name)]:
            self.report("these groups are not copied, because a local tenant would own them", name, is_note=True)
            del groups[name]
        return groups

    def locate(self, names: Sequence[str]) -> Steps[list[SourceGroup]]:
        """Look up the coordinators of consumer groups, which need not exist."""
        groups = []
        if self._source.version(FindCoordinatorRequest) < SEVERAL_KEYS_SINCE:
            for name in names:
                response = yield from self._source.ask_any(FindCoordinatorRequest(name))
                if self._is_readable("no coordinator", response.error_code):
                    groups.append(SourceGroup(name, response.node_id))
            return groups
        for batch in batched(names, GROUPS_PER_REQUEST):
            response = yield from self._source.ask_any(FindCoordinatorRequest(coordinator_keys=list(batch)))
            rows = [row for row in response.coordinators if self._is_readable("no coordinator", row.error_code)]
            groups += [SourceGroup(row.key, row.node_id) for row in rows]
        return groups

    def read_ends(self) -> Steps[None]:
        """Read the source's end offsets. `offsets` needs them to skip records that a share group has finished."""
        for broker in sorted(self._source.brokers.keys() - self._silent_brokers):
            request = ListOffsetsRequest(_CONSUMER, _READ_COMMITTED)
            for topic in self._source_topics:
                led = [part.partition_index for part in topic.partitions if part.leader_id == broker]
                if parts := [ListOffsetsPartition(index, timestamp=_LATEST) for index in led]:
                    request.topics.append(ListOffsetsTopic(topic.name or "", parts))
            response = yield self._source.ask(broker, request)
            for row in response.topics if self._has_responded(broker, response) else ():
                for part in row.partitions:
                    if self._is_readable(f"topic {row.name}", part.error_code):
                        self._ends[self.prefix + row.name, part.partition_index] = part.offset

    def offsets(self, batch: Sequence[SourceGroup], *, stable: bool = False) -> Steps[dict[str, list[OffsetToCommit]]]:
        """Return the committed offsets in the mirror's topics, for each group of the batch that can be read.

        With `stable`, a group cannot be read while it has offsets in an open transaction.
        """
        broker = batch[0].broker
        is_share = batch[0].kind == SHARE_TYPE
        if broker in self._silent_brokers:
            return {}
        offsets = {}
        for group in (yield from self._fetch_offsets(batch, stable=stable)):
            rows = list(self._rows(group, is_share=is_share))
            if all(self._is_readable(group.group_id, code) for code in (group.error_code, *dict(rows))):
                offsets[group.group_id] = [offset for _, offset in rows if offset.offset >= 0]
        return offsets

    def _fetch_offsets(self, batch: Sequence[SourceGroup], *, stable: bool) -> Steps[list[Any]]:
        """Ask a coordinator for all offsets of its groups, and return each group's part of the response."""
        broker = batch[0].broker
        version = self._source.version(OffsetFetchRequest, broker)
        request: object
        if batch[0].kind == SHARE_TYPE:
            shares = [DescribeShareGroupOffsetsRequestGroup(group.name, None) for group in batch]
            request = DescribeShareGroupOffsetsRequest(shares)
        elif version >= SEVERAL_GROUPS_SINCE:
            consumers = [OffsetFetchRequestGroup(group.name, topics=None) for group in batch]
            request = OffsetFetchRequest(groups=consumers, require_stable=stable)
        else:
            return (yield from self._fetch_singly(batch, stable=stable and version >= STABLE_OFFSETS_SINCE))
        response = yield self._source.ask(broker, request)
        return response.groups if self._has_responded(broker, response) else []

    def _fetch_singly(self, batch: Sequence[SourceGroup], *, stable: bool) -> Steps[list[OffsetFetchResponseGroup]]:
        """Read the offsets of groups from an older coordinator, which needs one request for each."""
        outcomes = [
            self._source.ask(group.broker, OffsetFetchRequest(group.name, None, require_stable=stable))
            for group in batch
        ]
        parts = []
        for group, outcome in zip(batch, outcomes, strict=True):
            response = yield outcome
            if self._has_responded(group.broker, response):
                parts.append(OffsetFetchResponseGroup(group.name, response.topics, response.error_code))
        return parts

    def _rows(self, group: Any, *, is_share: bool) -> Iterator[tuple[int, OffsetToCommit]]:
        """Yield the error code and the offset of each mirrored partition in one group's part of a response."""
        for row in group.topics:
            name = row.topic_name if is_share else row.name  # OffsetFetch has only topic ids from version 10 on
            name = self.prefix + name if name else self._names.get(row.topic_id, "")
            self.consumed.setdefault(self.prefix + group.group_id, set()).add(name)
            topic = self.topics.get(name)
            if topic is None or holds_selection(self._source.config, name):  # a selection has its own offsets
                continue
            for part in row.partitions:
                if is_share:
                    position = (self._share_start(group.group_id, topic.name, part), NO_EPOCH, "")
                else:
                    position = (part.committed_offset, part.committed_leader_epoch, part.metadata or "")
                if 0 <= part.partition_index < len(topic.partitions):
                    yield part.error_code, OffsetToCommit(topic.name, topic.id, part.partition_index, *position)

    def _share_start(self, group: str, topic: str, part: DescribeShareGroupOffsetsResponsePartition) -> int:
        """Return the offset at which a mirrored share group should continue in this cluster.

        If the group would repeat records that it has already finished at the source, add a note to the mirror's status.

        Apache Kafka reports a start offset that lacks the last acknowledgement, but a lag that includes it. So with a
        lag of 0, the group continues at the end offset instead. This is safe, because the end offset was read before
        the lag.
        """
        end = self._ends.get((topic, part.partition_index), -1)
        if 0 <= part.start_offset < end:
            if part.lag == 0:
                return end
            if (finished := end - part.start_offset - max(part.lag, 0)) > 0:
                count = f"{'up to' if part.lag < 0 else 'about'} {finished} in {topic}-{part.partition_index}"
                text = "these share groups may repeat finished jobs after a promotion"
                self.report(text, f"{self.prefix}{group} ({count})", is_note=True)
        return part.start_offset

    def _has_responded(self, broker: int, outcome: object) -> bool:
        """Return whether a request got a response. If not, report the broker and skip it for the rest of the run."""
        if isinstance(outcome, RequestFailure):
            self._silent_brokers.add(broker)
            cause = self._source.explain(self._source.brokers.get(broker), outcome)
            self.report(
                f"cannot read groups at the source ({cause})", f"broker {broker}", code=code_of_failure(outcome)
            )
        return not isinstance(outcome, RequestFailure)

    def _is_readable(self, subject: str, code: int) -> bool:
        """Return whether `code` means success. Report an error, unless the group is hidden from the login or gone."""
        if code == ErrorCode.UNSTABLE_OFFSET_COMMIT:
            self.report(PENDING_OFFSETS, subject, is_note=True, code=ProblemCode.PENDING_OFFSETS)
        elif code and code not in _HIDDEN:
            self.report(f"cannot read groups at the source ({error_name(code)})", subject, code=code_of_error(code))
        return not code

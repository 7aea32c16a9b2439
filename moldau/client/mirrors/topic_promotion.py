"""Presents some topics of a mirror as a whole mirror, so that `promote` can move them ahead of the others."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, replace

from moldau.client.mirrors.promotion import MirrorControl
from moldau.client.mirrors.status import MirrorStatus
from moldau.core.protocol.mirrors import (
    MIRRORING,
    PROMOTE,
    PROMOTED,
    PROMOTING,
    SCHEMAS_TOPIC,
    STOPPING,
    MirrorConfig,
    SyncReport,
    matches,
    source_name,
)


@dataclass(frozen=True, slots=True)
class TopicsControl:
    """The `MirrorControl` for the topics whose names at the source match `pattern`."""

    whole: MirrorControl
    config: MirrorConfig
    pattern: str

    def includes(self, topic: str) -> bool:
        """Return whether the local topic is promoted."""
        return matches(self.config, self.pattern, topic)

    def narrow(self, status: MirrorStatus) -> MirrorStatus:
        """Return a status without the topics that are neither promoted nor hold the schemas of the promoted ones."""

        def is_needed(topic: str) -> bool:
            return not topic or self.includes(topic) or source_name(self.config, topic) == SCHEMAS_TOPIC

        return replace(
            status,
            partitions=[partition for partition in status.partitions if is_needed(partition.topic)],
            jobs=[SyncReport(job.check, [row for row in job.problems if is_needed(row.topic)]) for job in status.jobs],
            active_groups=tuple(
                sorted(group for group, topics in status.active_topics.items() if any(map(self.includes, topics)))
            ),
        )

    def status(self) -> MirrorStatus:
        status = self.narrow(self.whole.status())
        own = [partition for partition in status.partitions if self.includes(partition.topic)]
        schemas = [partition for partition in status.partitions if not self.includes(partition.topic)]
        state = MIRRORING if own else PROMOTED
        if status.promoting == self.pattern:
            state = STOPPING
        return replace(status, state=state, partitions=own, prerequisites=schemas)

    def alter(self, settings: Mapping[str, str]) -> None:
        changes = dict(settings)
        if state := changes.pop("state", ""):
            changes[PROMOTING if state == STOPPING else PROMOTE] = self.pattern
        self.whole.alter(changes)

    def unique_text(self) -> str:
        return self.whole.unique_text()

    def wait(self, seconds: float, reasons: list[str]) -> None:
        self.whole.wait(seconds, reasons)

    def cap_offsets(self, ends: Mapping[tuple[str, int], int]) -> None:
        self.whole.cap_offsets(ends)

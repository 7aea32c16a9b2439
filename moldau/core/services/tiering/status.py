"""The state of a tiered replica, as the metrics and DescribeLogDirs report it."""

from __future__ import annotations

from itertools import pairwise
from typing import TYPE_CHECKING, Protocol

from moldau.core.log.partition_log import PartitionLog

if TYPE_CHECKING:
    from moldau.core.log.remote.chunk_cache import ChunkCache
    from moldau.core.services.tiering.ownership import Ownership
    from moldau.core.services.tiering.partition_task import PartitionTask
    from moldau.core.services.tiering.task_context import TaskContext
    from moldau.core.services.tiering.topic_purge import TopicPurge


class RemoteStatus(Protocol):
    """The read-only view of `RemoteLogManager` for handlers, which cannot import it without a cycle."""

    tasks: dict[tuple[bytes, int], PartitionTask]
    context: TaskContext
    cache: ChunkCache
    purge: TopicPurge
    ownership: Ownership


def waiting_for_upload(log: PartitionLog) -> list[int]:
    """Return the sizes of the closed segments that still await upload, or [] if uploads are disabled."""
    if log.remote is None or log.config.remote_log_copy_disable:
        return []
    uploaded = max(log.remote.uploaded_offset, log.earliest_offset)
    return [segment.size for segment, following in pairwise(log.segments) if following.base_offset > uploaded]


def read_problem(log: PartitionLog) -> str:
    """Return why a log's remote records cannot be read, or "" if no problem is known."""
    remote = log.remote
    if remote is None or log.earliest_offset >= log.start_offset:
        return ""
    if remote.manifest_failure is not None:
        return str(remote.manifest_failure)
    if remote.manifest is not None and remote.manifest.end_offset < log.start_offset:
        first = max(remote.manifest.end_offset, log.earliest_offset)
        return f"no manifest in {remote.path} lists offsets {first} to {log.start_offset - 1}: restore the manifest"
    return remote.read_problem

"""Copies of an event topic's stream index in the bucket. They only save time: a replica can replay the chunks instead.

A manifest lists at most two: the newest that ends within its segments, which suits every replica, and a later one. The
later one may describe records that are lost before their upload, so each copy names the leader epoch of its end.
"""

from __future__ import annotations

from msgspec.structs import replace

from moldau.core.base.ids import uuid_text
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.remote.manifest import IndexCopy, Manifest, RemoteRun


def describes(copy: IndexCopy, log: PartitionLog) -> bool:
    """Whether the log has the records that the copy was made from, and some of them are not deleted."""
    return (
        copy.topic_id == uuid_text(log.index_id)
        and log.earliest_offset < copy.end_offset <= log.written_offset
        and log.leader_epochs.epoch_at(copy.end_offset - 1) == copy.leader_epoch
    )


def pruned(manifest: Manifest, log: PartitionLog) -> Manifest:
    """Without the copies that the leader of `log` has no use for."""
    valid = [copy for copy in manifest.stream_indexes if manifest.segments and describes(copy, log)]
    within = [copy for copy in valid if copy.end_offset <= manifest.end_offset]
    return replace(manifest, stream_indexes=(*within[-1:], *valid[len(within) :][:1]))


def after_takeover(manifest: Manifest) -> Manifest:
    """Keep the copies beyond the segments aside: the other cluster may have used the same epochs for other records."""
    within = tuple(copy for copy in manifest.stream_indexes if copy.end_offset <= manifest.end_offset)
    names = [run.name for copy in manifest.stream_indexes[len(within) :] for run in copy.runs]
    return replace(manifest, stream_indexes=within, kept=tuple(dict.fromkeys([*manifest.kept, *names])))


def runs_to_upload(manifest: Manifest, log: PartitionLog) -> list[str]:
    """The index files, if the segments have passed the newest copy. Starts storing the entries that they lack."""
    if log.stream_index is None or not manifest.segments or log.config.remote_log_copy_disable:
        return []
    if any(copy.end_offset >= manifest.end_offset for copy in manifest.stream_indexes):
        return []
    return log.stream_index.committed_runs(manifest.end_offset)


def with_copy(manifest: Manifest, runs: tuple[RemoteRun, ...], log: PartitionLog) -> Manifest:
    copy = IndexCopy(uuid_text(log.index_id), log.leader_epochs.epoch_at(runs[-1].end_offset - 1), runs)
    return replace(manifest, stream_indexes=(*manifest.stream_indexes, copy))

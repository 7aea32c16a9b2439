"""Decides which copies of an event topic's stream index are uploaded and kept in the bucket.

The copies only save time, because a replica can rebuild the index from the remote records. A manifest lists at most two
copies. The first is the newest copy that covers only uploaded records, and every replica can use it. The second also
covers records that are not uploaded yet. Those records could still be lost, and other records could get their offsets.
So each copy stores the leader epoch of its last record. A replica uses the copy only if that epoch matches its own log.
"""

from __future__ import annotations

from msgspec.structs import replace

from moldau.core.base.ids import uuid_text
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.remote.manifest import IndexCopy, Manifest, RemoteRun


def describes(copy: IndexCopy, log: PartitionLog) -> bool:
    """Return whether an uploaded stream index is valid for this log.

    The index must match the log, and cover records that are not deleted yet.
    """
    return (
        copy.topic_id == uuid_text(log.index_id)
        and log.earliest_offset < copy.end_offset <= log.written_offset
        and log.leader_epochs.epoch_at(copy.end_offset - 1) == copy.leader_epoch
    )


def pruned(manifest: Manifest, log: PartitionLog) -> Manifest:
    """Return the manifest without obsolete copies of the stream index.

    At most two valid copies stay. One is the newest copy that covers only uploaded records. The other is the first copy
    that also covers later records.
    """
    valid = [copy for copy in manifest.stream_indexes if manifest.segments and describes(copy, log)]
    within = [copy for copy in valid if copy.end_offset <= manifest.end_offset]
    return replace(manifest, stream_indexes=(*within[-1:], *valid[len(within) :][:1]))


def after_takeover(manifest: Manifest) -> Manifest:
    """Return the manifest to use after taking over another cluster's remote storage.

    A stream index is removed from the manifest if it covers records that were never uploaded. Its files stay in the
    bucket. Such an index could be checked only by its leader epoch, and the other cluster may have used the same epoch
    for different records.
    """
    within = tuple(copy for copy in manifest.stream_indexes if copy.end_offset <= manifest.end_offset)
    names = [run.name for copy in manifest.stream_indexes[len(within) :] for run in copy.runs]
    return replace(manifest, stream_indexes=within, kept=tuple(dict.fromkeys([*manifest.kept, *names])))


def runs_to_upload(manifest: Manifest, log: PartitionLog) -> list[str]:
    """Return the stream index files to upload, if the uploaded index does not cover all uploaded segments.

    If the files are not ready, start flushing the index and return an empty list.
    """
    if log.stream_index is None or not manifest.segments or log.config.remote_log_copy_disable:
        return []
    if any(copy.end_offset >= manifest.end_offset for copy in manifest.stream_indexes):
        return []
    return log.stream_index.committed_runs(manifest.end_offset)


def with_copy(manifest: Manifest, runs: tuple[RemoteRun, ...], log: PartitionLog) -> Manifest:
    """Return the manifest with the uploaded files `runs` added as a new copy of the stream index."""
    copy = IndexCopy(uuid_text(log.index_id), log.leader_epochs.epoch_at(runs[-1].end_offset - 1), runs)
    return replace(manifest, stream_indexes=(*manifest.stream_indexes, copy))

"""Decides what a tiered partition uploads and deletes.

It compares the local log with the manifest, which is the list of the partition's remote segments.
"""

from __future__ import annotations

from operator import attrgetter

from msgspec.structs import replace

from moldau.core.base.ids import uuid_text
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.remote.manifest import Manifest, RemoteSegment
from moldau.core.log.remote.upload import LocalFile, SegmentSource
from moldau.core.log.segments.batch_scan import BASE_OFFSET, LAST_OFFSET_DELTA, anchor_of
from moldau.core.protocol.batch import HEADER, HEADER_SIZE, NO_TIMESTAMP


def anchor_before(log: PartitionLog, end: int) -> int:
    """Return the header checksum of the local batch that ends at an offset. Return 0 if no batch ends there.

    May raise OSError or CorruptData.
    """
    segment, position = log.position_of(end - 1)
    if position >= segment.size:
        return 0
    content = log.files.pread(log.opened(segment).handle, HEADER_SIZE, position)
    header = HEADER.unpack(content)
    return anchor_of(content) if header[BASE_OFFSET] + header[LAST_OFFSET_DELTA] + 1 == end else 0


def epochs_agree(log: PartitionLog, manifest: Manifest, end: int) -> bool:
    """Return whether the local log and the remote segments have the same leader epoch just before `end`.

    Return True if the epoch is unknown.
    """
    local = log.leader_epochs.epoch_at(end - 1)
    remote = manifest.epoch_at(end - 1)
    return local == remote or min(local, remote) < 0


def shared_offset(log: PartitionLog, manifest: Manifest) -> int | None:
    """Return the offset up to which the remote segments match the local log, or None if they have diverged.

    Equal records are not enough. After a backup is restored, a transaction that had committed may be aborted instead.
    So the local log must also have the original commit or abort markers of each uploaded segment's transactions. May
    raise OSError or CorruptData.
    """
    reached = manifest.position_of(log.written_offset)
    local = range(manifest.position_of(log.start_offset), reached)
    reached = next((n for n in local if manifest.segments[n].marker_end > log.written_offset), reached)
    last = max(manifest.segments[local.start : reached], key=attrgetter("marker_end"), default=None)
    if last is not None and last.marker_end and anchor_before(log, last.marker_end) != last.marker_anchor:
        return None
    if not reached:
        return min(manifest.start_offset, log.earliest_offset)
    segment = manifest.segments[reached - 1]
    if not epochs_agree(log, manifest, segment.end_offset):
        return None
    if segment.anchor and segment.end_offset > log.start_offset:
        return segment.end_offset if anchor_before(log, segment.end_offset) == segment.anchor else None
    return segment.end_offset


def expired_offset(log: PartitionLog, manifest: Manifest, now_ms: int) -> int:
    """Return the log start offset that `retention.ms` and `retention.bytes` require. Only uploaded segments expire."""
    # Also respect the manifest's start offset: an earlier leader may have deleted remote records that this replica
    # still considers present.
    config = log.config
    offset = max(log.earliest_offset, min(manifest.start_offset, log.committed_offset))
    if "delete" not in config.cleanup_policy:
        return offset
    segments = manifest.segments[manifest.position_of(offset) :]
    size = sum(segment.size for segment in segments)
    size += sum(local.size for local in log.segments if local.base_offset >= manifest.end_offset)
    for segment in segments:
        size -= segment.size
        newest = segment.uploaded_ms if segment.max_timestamp == NO_TIMESTAMP else segment.max_timestamp
        is_expired = 0 <= config.retention_bytes <= size or 0 <= config.retention_ms < now_ms - newest
        if not is_expired or segment.end_offset > log.committed_offset:
            break
        offset = segment.end_offset
    return offset


def next_upload(log: PartitionLog, manifest: Manifest, stable_offset: int) -> tuple[int, int] | None:
    """Return the start and end offsets of the next upload, or None if no closed, stable segment is waiting."""
    base = max(manifest.end_offset, log.earliest_offset)
    end = next((segment.base_offset for segment in log.segments if segment.base_offset > base), None)
    return None if end is None or end > stable_offset or log.config.remote_log_copy_disable else (base, end)


def source_of(log: PartitionLog, name: str, offsets: tuple[int, int], chunk_bytes: int) -> SegmentSource:
    """Describe the local files from which a background job reads the range `offsets` of `log`."""
    first = log.segments[0].base_offset
    snapshots = sorted(offset for offset in log.checkpoint.snapshot_offsets if first <= offset <= offsets[1])
    files = [LocalFile(segment.base_offset, segment.size) for segment in log.segments]
    topic_id = uuid_text(log.topic_id)
    epochs = tuple(log.leader_epochs.entries)
    return SegmentSource(name, topic_id, log.directory, *offsets, files, snapshots[::-1], chunk_bytes, epochs)


def starting_at(manifest: Manifest, offset: int) -> Manifest:
    """Return the manifest without the segments and epochs that end at or before `offset`."""
    if offset <= manifest.start_offset:
        return manifest
    current = manifest.epoch_at(offset)
    epochs = tuple(entry for entry in manifest.epochs if entry[0] >= current)
    segments = manifest.segments[manifest.position_of(offset) :]
    return replace(manifest, start_offset=offset, segments=segments, epochs=epochs if segments else ())


def with_segment(manifest: Manifest, segment: RemoteSegment, log: PartitionLog) -> Manifest:
    """Return the manifest with an uploaded segment and its leader epochs appended."""
    latest = manifest.epochs[-1][0] if manifest.epochs else -1
    epochs = [entry for entry in log.leader_epochs.entries if entry[0] > latest and entry[1] < segment.end_offset]
    return replace(manifest, segments=(*manifest.segments, segment), epochs=(*manifest.epochs, *epochs))


def forked(manifest: Manifest, log: PartitionLog) -> Manifest:
    """Return the manifest without the remote segments that come after the local start offset.

    This is for a log that has diverged from its remote segments. If the leader epochs differ even at the local start
    offset, all segments are removed. The removed segments stay in the bucket, and their names are added to
    `Manifest.kept`.
    """
    end = log.start_offset
    is_shared = epochs_agree(log, manifest, log.start_offset)
    count = manifest.position_of(end) if is_shared else 0
    segments = manifest.segments[:count]
    others = manifest.segments[count:]
    if is_shared and others and max(others[0].base_offset, log.earliest_offset) < end:
        segments += (replace(others[0], end_offset=end, anchor=0, producers_of="", marker_end=0),)
    return replace(
        manifest,
        start_offset=manifest.start_offset if segments else log.earliest_offset,
        epochs=tuple(entry for entry in manifest.epochs if entry[1] < end) if segments else (),
        segments=segments,
        tiered_at=log.end_offset,
        kept=(*manifest.kept, *(segment.name for segment in others)),
    )

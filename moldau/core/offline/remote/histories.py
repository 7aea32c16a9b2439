"""Groups a topic's leftover remote segments into earlier versions of its log, called histories.

When another cluster takes over a bucket, it keeps the segments that are not part of its own log. It also saves the old
manifest (the list of segments) as an *abandoned* manifest. Each takeover raises a number, the *generation*.

A history is named after the generation in which it was last written, and its segments do not overlap. Segments that no
stored manifest lists go into a history named `lost-GENERATION`. Their generation is read from the name of their folder.

All functions block, and raise RemoteError if the store fails.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from operator import attrgetter

from google_crc32c import value as crc32c
from msgspec.structs import replace

from moldau.core.log.remote.bucket import Bucket
from moldau.core.log.remote.manifest import INDEX, Manifest, RemoteSegment, SegmentIndex, decode_json, writer_of
from moldau.core.log.remote.object_store import DamagedObject
from moldau.core.offline.remote.catalog import StoredTopic
from moldau.core.protocol.batch import NO_TIMESTAMP


@dataclass(frozen=True, slots=True)
class History:
    """An earlier version of a topic's log in remote storage.

    `segments` holds its segments by partition. If part of a segment also belongs to a later version of the log, that
    part is left out.

    `problems` describes the folders that cannot be read.
    """

    name: str
    segments: dict[int, list[RemoteSegment]] = field(default_factory=dict)
    problems: dict[int, list[str]] = field(default_factory=dict)


def kept_histories(bucket: Bucket, topic: StoredTopic) -> list[History]:
    """Return the earlier versions of a topic's log, oldest first.

    They consist of the segments that were left over when another cluster took over the bucket. Raise DamagedObject if
    the saved manifest of such a version is damaged.
    """
    # The key is (generation, -rank). The generation is a number that rises with each takeover. Segments that a saved
    # manifest lists have rank 0. Every other segment gets the lowest rank, from 1 up, at which it overlaps no other
    # segment.
    histories: dict[tuple[int, int], History] = {}

    def history(generation: int, rank: int) -> History:
        name = f"lost-{generation}{f'-{rank}' if rank > 1 else ''}" if rank else str(generation)
        return histories.setdefault((generation, -rank), History(name))

    for partition, manifest in topic.manifests.items():
        path = topic.path(partition)
        abandoned = sorted(bucket.abandoned(path, manifest), key=attrgetter("generation", "revision"))
        for generation, segments in _abandoned_segments(manifest, abandoned).items():
            history(generation, 0).segments[partition] = segments
        described = {segment.name for earlier in abandoned for segment in earlier.segments}
        for name in sorted({*manifest.kept} - described):  # sorting by name orders the segments by base offset
            if (writer := writer_of(name)) is None:
                continue
            try:
                segment = _lost_segment(bucket, path, name)
            except DamagedObject:
                problem = f"{path}/{name} is damaged, or its encryption key was lost with a manifest"
                history(writer[0], 1).problems.setdefault(partition, []).append(problem)
                continue
            rank = 1
            while segment is not None and not _append(history(writer[0], rank), partition, segment):
                rank += 1
    return [histories[key] for key in sorted(histories)]


def starting_at(segments: Iterable[RemoteSegment], offset: int) -> list[RemoteSegment]:
    """Return the segments trimmed to the offsets from `offset` on."""
    remaining = (segment for segment in segments if segment.end_offset > offset)
    return [replace(segment, base_offset=max(segment.base_offset, offset)) for segment in remaining]


def _abandoned_segments(manifest: Manifest, abandoned: list[Manifest]) -> dict[int, list[RemoteSegment]]:
    """Return the leftover segments that the `abandoned` manifests list, keyed by each manifest's `generation`.

    A manifest is a log's list of segments. It is abandoned when another cluster takes over the bucket. If that
    cluster's log includes the first part of a segment, only the rest of the segment is returned.
    """
    kept = set(manifest.kept)  # all other old segments have expired, or belong to the current log
    listed_ends = {segment.name: segment.end_offset for segment in manifest.segments}
    by_generation: dict[int, list[RemoteSegment]] = defaultdict(list)
    for earlier in reversed(abandoned):
        for segment in earlier.segments:
            listed_end = listed_ends.get(segment.name, 0)
            if segment.name in kept and (rest := starting_at([segment], max(earlier.start_offset, listed_end))):
                by_generation[earlier.generation] += rest
            listed_ends[segment.name] = max(listed_end, segment.end_offset)
    return {key: sorted(segments, key=attrgetter("base_offset")) for key, segments in by_generation.items()}


def _lost_segment(bucket: Bucket, path: str, name: str) -> RemoteSegment | None:
    """Rebuild the description of a segment that no manifest lists, from its index.

    Return None if the folder holds a stream index or an unfinished upload. Raise DamagedObject if the index is
    unreadable.
    """
    stored = bucket.store.get(f"{path}/{name}/{INDEX}")
    if stored is None or not (chunks := decode_json(stored.content, SegmentIndex, f"{path}/{name}/{INDEX}").chunks):
        return None
    return RemoteSegment(
        name,
        chunks[0].base_offset,
        chunks[-1].end_offset,
        size=sum(chunk.size for chunk in chunks),
        max_timestamp=max(chunk.max_timestamp for chunk in chunks),
        uploaded_ms=NO_TIMESTAMP,
        index_crc32c=crc32c(bytes(stored.content)),
    )


def _append(history: History, partition: int, segment: RemoteSegment) -> bool:
    """Append a segment to the history. Return False instead if it overlaps the partition's last segment."""
    segments = history.segments.setdefault(partition, [])
    if segments and segments[-1].end_offset > segment.base_offset:
        return False
    segments.append(segment)
    return True

"""Reads the cluster metadata from a directory without starting a node or changing anything.

Unlike a starting node, this reader tolerates a damaged log: it uses the records before the damage.
"""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

from moldau.core.base.errors import CorruptData
from moldau.core.base.files import Files
from moldau.core.log.file_names import LOG_SUFFIX, partition_directory
from moldau.core.metadata import record_serde
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.loader import MetadataLoader
from moldau.core.metadata.topics.topic_names import CLUSTER_METADATA
from moldau.core.quorum.entries import LogEntry, read_entries
from moldau.core.quorum.snapshot import SnapshotStore


def stored_image(files: Files, directory: str) -> MetadataImage:
    """Return the metadata stored in a directory, including uncommitted records.

    The image is empty if the directory has no metadata log.
    """
    place = f"{directory}/{partition_directory(CLUSTER_METADATA, 0)}"
    loader = MetadataLoader(MetadataImage())
    with contextlib.suppress(CorruptData):
        for entry in _entries(files, place):
            values = [record_serde.decode(value) for value in entry.values]
            loader.replay(values, entry.last_offset, entry.epoch, entry.timestamp_ms)
    return loader.image()


def _entries(files: Files, place: str) -> Iterator[LogEntry]:
    """Yield the entries of the stored metadata snapshot, followed by the later log entries."""
    if not files.is_directory(place):
        return
    snapshots = SnapshotStore(files, place)
    snapshot = snapshots.find()
    if snapshot is not None:
        yield from read_entries(snapshots.read(snapshot))
    begin = 0 if snapshot is None else snapshot.offset
    for name in sorted(files.list(place)):
        if name.endswith(LOG_SUFFIX):
            entries = read_entries(files.read_file(f"{place}/{name}"))
            yield from (entry for entry in entries if entry.last_offset >= begin)

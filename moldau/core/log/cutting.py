"""Cutting the end off a log: a follower that diverged, or a test's crash.

Lives here: which files change, in which order. Blocks; the log is loaded again afterwards (`recovery.py`),
so nothing in memory has to be mended. The points were lowered before (`points.py`), and each step leaves a
directory that recovery can load: files only become shorter, the newest first.
"""

from __future__ import annotations

from moldau.core.base.files import Files, unlink_all
from moldau.core.base.options import LONG_MAX
from moldau.core.log.checkpoints import encode_epochs, write_at
from moldau.core.log.names import (
    EPOCHS_FILE,
    SNAPSHOT_SUFFIX,
    VERSIONS_FILE,
    parse_segment_file,
    segment_paths,
)
from moldau.core.log.partition_log import PartitionLog


def cut_files(files: Files, log: PartitionLog, offset: int) -> None:
    """Cut the files of `log` so that it ends at or, if a batch holds it, below `offset`. Raises OSError."""
    segment, position = log.place_of(offset)
    for later in reversed(log.segments):
        if later.base_offset > segment.base_offset:
            unlink_all(files, segment_paths(log.directory, later.base_offset))
    file = segment.opened()
    files.truncate(file.handle, position)
    files.sync_data(file.handle)
    segment.offsets.cut(segment.offsets.count_while(offset, 0))
    segment.times.cut(segment.times.count_while(offset, 1))
    segment.aborted.cut(offset)
    _bring_indexes(files, log, segment.base_offset)
    for name in files.list(log.directory):
        parsed = parse_segment_file(name)
        if parsed is not None and parsed[1] == SNAPSHOT_SUFFIX and parsed[0] > offset:
            files.unlink(f"{log.directory}/{name}")
    versions = f"{log.directory}/{VERSIONS_FILE}"
    if files.exists(versions):  # it speaks of records that go, and others may get their offsets
        files.unlink(versions)
        files.sync_directory(log.directory)
    log.leader_epochs.truncate_to(offset)
    files.write_file(f"{log.directory}/{EPOCHS_FILE}", encode_epochs(log.leader_epochs.entries))


def _bring_indexes(files: Files, log: PartitionLog, last: int) -> None:
    """Give the files of segments up to `last` what the memory has of their indexes: they are loaded from there."""
    for segment in log.unindexed:
        if segment.base_offset <= last:
            for index in (segment.offsets, segment.times, segment.aborted):
                if content := index.unflushed(LONG_MAX):
                    write_at(files, index.path, index.flushed * index.layout.size, content)
                else:
                    index.trim_file()  # a start may have left entries there that it did not believe

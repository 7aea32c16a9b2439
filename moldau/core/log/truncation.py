"""Truncates the files of a log, for example on a follower that diverged from its leader.

The functions block. The caller lowers the checkpoints first and reloads the log afterwards. Files are only shortened or
deleted, starting with the newest, so recovery can load the directory after a crash at any step.
"""

from __future__ import annotations

from moldau.core.base.files import Files, unlink_all
from moldau.core.base.options import LONG_MAX
from moldau.core.log.file_names import EPOCHS_FILE, SNAPSHOT_SUFFIX, VERSIONS_FILE, parse_segment_file, segment_paths
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.recovery.checkpoint_files import encode_epochs, write_at


def truncate_files(files: Files, log: PartitionLog, offset: int) -> None:
    """Truncate the files of `log` at the start of the batch that contains `offset`. May raise OSError."""
    segment, position = log.position_of(offset)
    for later in reversed(log.segments):
        if later.base_offset > segment.base_offset:
            unlink_all(files, segment_paths(log.directory, later.base_offset))
    file = segment.opened()
    files.truncate(file.handle, position)
    files.sync_data(file.handle)
    segment.offsets.truncate(segment.offsets.count_while(offset, 0))
    segment.times.truncate(segment.times.count_while(offset, 1))
    segment.aborted.truncate(offset)
    _flush_indexes(files, log, segment.base_offset)
    for name in files.list(log.directory):
        parsed = parse_segment_file(name)
        if parsed is not None and parsed[1] == SNAPSHOT_SUFFIX and parsed[0] > offset:
            files.unlink(f"{log.directory}/{name}")
    versions = f"{log.directory}/{VERSIONS_FILE}"
    if files.exists(versions):  # delete the old-format stream index, or a downgraded broker would trust it
        files.unlink(versions)
        files.sync_directory(log.directory)
    log.leader_epochs.truncate_to(offset)
    files.write_file(f"{log.directory}/{EPOCHS_FILE}", encode_epochs(log.leader_epochs.entries))


def _flush_indexes(files: Files, log: PartitionLog, last: int) -> None:
    """Write the in-memory index entries of the segments up to base offset `last`, so that a reload finds them."""
    for segment in log.checkpoint.unindexed:
        if segment.base_offset <= last:
            for index in (segment.offsets, segment.times, segment.aborted):
                if content := index.unflushed(LONG_MAX):
                    write_at(files, index.path, index.flushed * index.layout.size, content)
                else:
                    index.trim_file()  # remove stale entries that recovery may have left in the file

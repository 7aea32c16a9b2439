"""Finds the stream index files in a partition's directory that match its log. Each file is called a run.

No list of these files is kept. Instead, each run stores an anchor, which is a checksum of the last batch header that
the run covers. A run is used only if it begins where the previous run ends and its anchor still matches the log. This
check detects runs that are stale after a truncation, a power loss or the restore of a backup. It also detects that the
log was changed by a broker that does not maintain the index.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator

from google_crc32c import value as crc32c

from moldau.core.base.files import OpenFile
from moldau.core.log.conditional_append.index_memory import IndexMemory
from moldau.core.log.conditional_append.run_file import DamagedIndex, Run, RunScope
from moldau.core.log.file_names import STREAM_RUN_PREFIX, VERSIONS_FILE, parse_stream_run_file
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.segments.batch_scan import anchor_of
from moldau.core.protocol.batch import HEADER_SIZE

logger = logging.getLogger(__name__)


def index_files(log: PartitionLog) -> list[str]:
    """Return the names of the log's stream index files, including unfinished files and older formats."""
    names = log.files.list(log.directory) if log.files.exists(log.directory) else []
    return [name for name in names if name.startswith((STREAM_RUN_PREFIX, VERSIONS_FILE))]


def open_runs(log: PartitionLog, names: list[str], memory: IndexMemory) -> Iterator[Run]:
    """Open and yield consecutive valid index files from offset 0 on, preferring merged files.

    Raise OSError or CorruptData if the log cannot be read.
    """
    spans = [(span, name) for name in names if (span := parse_stream_run_file(name)) is not None]
    position = 0
    for (begin, end), name in sorted(spans, key=lambda entry: (entry[0][0], -entry[0][1])):
        if begin == position < end and (run := _open(log, f"{log.directory}/{name}", (begin, end), memory)):
            position = end
            yield run


def covered_end(log: PartitionLog, names: list[str]) -> int:
    """Return the offset up to which the valid index files in `names` cover the log.

    Raise OSError or CorruptData if the log cannot be read.
    """
    end = 0
    for run in open_runs(log, names, IndexMemory()):
        end = run.scope.end
        run.file.release()
    return end


def anchor_at(log: PartitionLog, end: int) -> int:
    """Return the header checksum of the last batch before an offset. Return 0 if that batch is not stored locally.

    Raise OSError or CorruptData if the log cannot be read.
    """
    if end <= log.start_offset:
        return 0
    return anchor_of(_header_before(log, end))


def _header_before(log: PartitionLog, end: int) -> bytes:
    segment, position = log.position_of(end - 1)
    return log.files.pread(log.opened(segment).handle, HEADER_SIZE, position)


def _open(log: PartitionLog, path: str, span: tuple[int, int], memory: IndexMemory) -> Run | None:
    """Open the index file for the offsets `span`. Return None if it is missing, damaged or not from this log."""
    try:
        file = OpenFile(log.files, log.files.open_read(path))
    except FileNotFoundError:
        return None
    try:
        run = Run(log.files, file, path, memory)
        if (run.scope.begin, run.scope.end) == span and _matches(log, run.scope):
            file.retain()
            return run
        logger.info("%s does not match the log, and is rebuilt from the log", path)
    except DamagedIndex as error:
        logger.warning("a part of the stream index is rebuilt from the log: %s", error)
    finally:
        file.release()
    return None


def _matches(log: PartitionLog, scope: RunScope) -> bool:
    """Return whether an index file still matches the log. `scope` says which part of the log the file covers."""
    if scope.topic_id != log.index_id or scope.floor > log.earliest_offset or scope.end > log.written_offset:
        return False
    if scope.end <= log.start_offset or scope.anchor == anchor_at(log, scope.end):
        return True
    return scope.anchor == int(crc32c(_header_before(log, scope.end)))  # the checksum of earlier releases

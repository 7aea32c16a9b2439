"""The final writes of a clean shutdown, which end with the clean-shutdown marker. They run on a thread."""

from __future__ import annotations

from typing import NamedTuple

from moldau.core.base.files import Files
from moldau.core.log import file_names
from moldau.core.log.file_fencing import ignore_files_gone
from moldau.core.log.recovery.checkpoint_files import encode_clean_shutdown
from moldau.core.log.recovery.recovery_checkpoints import (
    LogCheckpoint,
    PartitionPaths,
    sync_paths,
    write_log_checkpoints,
)


class ShutdownCheckpoint(NamedTuple):
    """Everything that a clean shutdown writes."""

    root: str
    captures: list[LogCheckpoint]
    unsynced: list[PartitionPaths]  # files that earlier checkpoints wrote but did not sync
    filesystem: int | None
    recovery_points: bytes
    start_offsets: bytes
    high_watermarks: bytes
    broker_epoch: int
    segment_list: bytes = b""
    unconfirmed: bool = False


def write_shutdown_checkpoint(files: Files, last: ShutdownCheckpoint) -> None:
    """Write indexes and snapshots, then the checkpoints, then the clean-shutdown marker.

    Each step is synced before the next. May raise OSError.
    """
    for error in write_log_checkpoints(last.captures):
        if error is not None:
            with ignore_files_gone:
                raise error
    captured = [PartitionPaths(taken.files, taken.paths) for taken in last.captures]
    sync_paths(files, [*captured, *last.unsynced], last.filesystem)
    write_offset_checkpoints(files, last.root, last.start_offsets, last.high_watermarks)
    files.write_file(f"{last.root}/{file_names.RECOVERY_POINTS_FILE}", last.recovery_points)
    if last.segment_list:
        files.write_file(f"{last.root}/{file_names.SEGMENTS_FILE}", last.segment_list)
    written = f"{last.root}/{file_names.WRITTEN_POINTS_FILE}"
    if files.exists(written):
        files.unlink(written)
    marker = encode_clean_shutdown(last.broker_epoch, unconfirmed=last.unconfirmed)
    files.write_file(f"{last.root}/{file_names.CLEAN_SHUTDOWN_FILE}", marker)


def write_offset_checkpoints(files: Files, root: str, start_offsets: bytes, high_watermarks: bytes) -> None:
    """Write the checkpoint files of log start offsets and high watermarks. May raise OSError."""
    files.write_file(f"{root}/{file_names.START_OFFSETS_FILE}", start_offsets)
    files.write_file(f"{root}/{file_names.HIGH_WATERMARKS_FILE}", high_watermarks)

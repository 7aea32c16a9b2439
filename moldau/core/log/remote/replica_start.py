"""Sets up a new, empty log to start where its partition's records in remote storage end."""

from __future__ import annotations

import os

from moldau.core.log.file_names import EPOCHS_FILE, PARTITION_FILE, snapshot_path
from moldau.core.log.leader_epoch_cache import LeaderEpochCache
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.recovery.checkpoint_files import encode_epochs, encode_partition_metadata
from moldau.core.log.remote.manifest import Manifest
from moldau.core.log.remote.start_file import encode_remote_start


def continue_remote(log: PartitionLog, manifest: Manifest, earliest_offset: int, producers: bytes | None) -> None:
    """Set up an empty log so that it continues the remote segments in `manifest`.

    `log` must begin at the end of a remote segment, and `producers` is that segment's producer snapshot. This blocks
    and may raise OSError or CorruptData.

    The log's first local segment file is created last. A crash therefore leaves either the complete setup or a log at
    offset 0.
    """
    files = log.files
    offset = log.start_offset
    epochs = LeaderEpochCache([entry for entry in manifest.epochs if entry[1] < offset])
    epochs.advance_start(earliest_offset)
    files.make_directory(log.directory)
    files.write_file(f"{log.directory}/{PARTITION_FILE}", encode_partition_metadata(log.topic_id))
    files.write_file(f"{log.directory}/{EPOCHS_FILE}", encode_epochs(epochs.entries))
    files.write_file(*encode_remote_start(log.directory, earliest_offset, offset))
    if producers is not None:
        log.producers.load_snapshot(producers)
        files.write_file(snapshot_path(log.directory, offset), producers)
        log.checkpoint.add_snapshot_file(offset, valid=True)
    files.write_file(log.segments[0].path(), b"")
    files.sync_directory(os.path.dirname(log.directory))
    epochs.mark_saved(epochs.version)
    log.identify(log.topic_id, written=True)
    log.adopt(log.segments, offset, offset, epochs)
    log.extend_to_remote(earliest_offset, is_stored=True)

"""Writes leader epoch checkpoints in the background, for logs that are not synced after each append.

A log with `synced` durability does not need this writer, because the disk sync after each append also saves its leader
epochs.
"""

from __future__ import annotations

import logging
from functools import partial

from moldau.core.base.executors import Executor
from moldau.core.base.files import replace_file
from moldau.core.log.file_fencing import FilesGone
from moldau.core.log.file_names import EPOCHS_FILE, NEW_SUFFIX
from moldau.core.log.leader_epoch_cache import LeaderEpochCache
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.recovery.checkpoint_files import encode_epochs

logger = logging.getLogger(__name__)


class LeaderEpochWriter:
    """Saves the leader epochs of logs in the background. All methods run on the loop."""

    def __init__(self, worker: Executor) -> None:
        self._worker = worker

    def save(self, log: PartitionLog) -> None:
        """Write the leader epochs of `log`. After a failure, the log's next write tries again."""
        epochs = log.leader_epochs
        version = epochs.version
        epochs.mark_saved(version)  # mark them now, so that no second save starts while this save runs
        log.checkpoint.block()
        content = encode_epochs(epochs.entries)
        path = f"{log.directory}/{EPOCHS_FILE}"
        done = partial(self._saved, log, epochs, version)
        # Use NEW_SUFFIX instead of the usual temporary suffix, because another thread may be replacing the same file.
        self._worker.submit(partial(replace_file, log.fencing.files, path, content, NEW_SUFFIX), done)

    def _saved(
        self, log: PartitionLog, epochs: LeaderEpochCache, version: int, _: object, failure: BaseException | None
    ) -> None:
        """Unblock the log's checkpoints, which had to wait while its leader epochs were written.

        If the write failed, mark the epochs as unsaved.
        """
        log.checkpoint.unblock()
        if failure is not None and not isinstance(failure, FilesGone):
            logger.warning("%s: its leader epochs could not be saved: %s", log.directory, failure)
            epochs.mark_saved(min(epochs.saved_version, version - 1))

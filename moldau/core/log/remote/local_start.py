"""Saves a tiered log's state, so that its oldest local segments can be deleted.

Two files must be durable first:

- A producer snapshot at the new local start offset. Ordinary checkpoints do not guarantee this snapshot, because they
  write snapshots with a delay and sync only the latest one.
- The remote start file, which tells a restarted broker that the log has older records in remote storage.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from functools import partial

from moldau.core.base.executors import DoneCallback, Work
from moldau.core.log.file_fencing import FencedFiles
from moldau.core.log.file_names import snapshot_path
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.remote.planning import source_of
from moldau.core.log.remote.start_file import encode_remote_start
from moldau.core.log.remote.upload import SegmentSource, producer_snapshot

logger = logging.getLogger(__name__)


class LocalStart:
    """Prepares a tiered log for a new local start offset.

    `in_background` must use the thread that also stores the log's start offsets, so that the writes stay in order.
    """

    def __init__(self, log: PartitionLog, in_background: Callable[[Work, DoneCallback], None]) -> None:
        self._log = log
        self._in_background = in_background
        # The offset at which the producer state was saved, and the log's `FencedFiles` at that time. If the log gets
        # new `FencedFiles`, the offset is no longer valid.
        self._prepared = (0, log.fencing.files)
        self._is_running = False

    def prepare(self, offset: int, retry: Callable[[], None]) -> int:
        """Return the offset up to which local segments may be deleted now.

        `offset` is the base offset of the first segment to keep. If the producer state at `offset` is not saved yet,
        start saving it, and call `retry` afterwards.
        """
        log = self._log
        prepared = 0 if self._prepared[1].gone else self._prepared[0]
        # Wait while a checkpoint is running, because it may be writing the producer snapshot at `offset` too.
        if prepared < offset and not self._is_running and not log.checkpoint.captured:
            self._is_running = True
            log.checkpoint.block()
            files = log.fencing.files
            start = encode_remote_start(log.directory, log.earliest_offset, log.start_offset)
            queued = dict(log.checkpoint.snapshots).get(offset)
            work = partial(
                _store, files, source_of(log, name="", offsets=(offset, offset), chunk_bytes=0), queued, start
            )
            self._in_background(work, partial(self._stored, offset, files, retry))
        return min(prepared, offset)

    def _stored(
        self, offset: int, files: FencedFiles, retry: Callable[[], None], _: object, failure: BaseException | None
    ) -> None:
        """Handle the result of saving the producer state at an offset.

        On success, note the offset and call the function `retry`. On failure, log the error.
        """
        log = self._log
        self._is_running = False
        log.checkpoint.unblock()
        if files.gone:
            return
        if failure is not None:
            logger.warning("%s: the local copies of uploaded segments stay for now: %s", log.directory, failure)
            return
        log.checkpoint.complete({offset})
        self._prepared = (offset, files)
        retry()


def _store(files: FencedFiles, source: SegmentSource, snapshot: bytes | None, start: tuple[str, bytes]) -> None:
    """Write the producer snapshot and the file with the remote start offset. This runs on a thread.

    If `snapshot` is None, it is first rebuilt from the log. May raise OSError or MoldauError.
    """
    files.write_file(snapshot_path(source.directory, source.end_offset), snapshot or producer_snapshot(files, source))
    files.write_file(*start)

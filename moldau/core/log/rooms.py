"""Which logs of a directory have room behind their batches (`room.py`): those that small appends keep coming to."""

from __future__ import annotations

import logging

from moldau.core.base.files import Files
from moldau.core.log.partition_log import PartitionLog

logger = logging.getLogger(__name__)

LOOK_MS = 500
APPENDS_FIRST = 8  # so many between two looks: a log that is written to now and then keeps the size it has
ROOMS_MAX = 64  # each has one more open file; the syncs of more logs are those of the whole file system


class Rooms:
    """See the module. All methods run on the loop."""

    def __init__(self, files: Files) -> None:
        # A disk of somebody's own may want to see every append as one.
        self._wanted = getattr(files, "makes_room", False)
        self._appends: dict[PartitionLog, int] = {}
        self._seen: dict[PartitionLog, int] = {}  # logs with room, and where each ended at the last look
        self._looked_ms = 0

    def appended(self, log: PartitionLog) -> None:
        """A small append whose producer waits for the disk was written."""
        if log.segments[-1].room is not None or not self._wanted:
            return
        appends = self._appends[log] = self._appends.get(log, 0) + 1
        if appends < APPENDS_FIRST or len(self._seen) >= ROOMS_MAX:
            return
        try:
            log.make_room()
        except OSError as error:
            logger.debug("%s: no room is made ahead: %s", log.directory, error)
            return
        self._seen[log] = log.written_offset

    def look(self, now_ms: int) -> None:
        """Logs that got nothing since the last look lose their room. To be called often."""
        if now_ms - self._looked_ms < LOOK_MS:
            return
        self._looked_ms = now_ms
        self._appends.clear()
        for log, seen in list(self._seen.items()):
            if log.written_offset == seen or log.segments[-1].room is None:
                self._give_up(log)
            else:
                self._seen[log] = log.written_offset

    def give_up_all(self) -> None:
        """Every file ends where its batches end. Nothing is on its way to the disk."""
        for log in list(self._seen):
            self._give_up(log)

    def _give_up(self, log: PartitionLog) -> None:
        if log.in_flight is None:
            del self._seen[log]
            if not log.deleted:
                log.give_up_room()

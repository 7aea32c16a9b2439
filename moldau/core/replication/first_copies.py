"""Tracks new replicas during their *first copy*: the time from starting empty until they first join the ISR.

A leader change during that time is dangerous on a compacted topic. The replica may have copied a value from the old
leader, and the new leader may already have removed the tombstone that deletes this value. The replica would then keep
the deleted value, so it must start its copy over. A compacted log has the empty marker file FIRST_COPY_FILE until it is
in sync, so that this rule also works after a restart.
"""

from __future__ import annotations

import logging
from functools import partial

from moldau.core.base.files import Files, unlink_all
from moldau.core.log.file_fencing import FilesGone
from moldau.core.log.file_names import FIRST_COPY_FILE
from moldau.core.log.log_dirs.log_manager import LogManager
from moldau.core.log.partition_log import PartitionLog

log = logging.getLogger("moldau.replication")

Key = tuple[bytes, int]  # topic id, partition


class FirstCopies:
    def __init__(self, directories: LogManager) -> None:
        self._directories = directories
        self.keys: set[Key] = set()
        self.resumed: set[Key] = set()  # new replicas of uncompacted topics whose leader has changed

    def load(self, key: Key, stored: PartitionLog) -> None:
        """After a restart, resume tracking a replica that has never been in sync. A marker file identifies it."""
        if stored.files.exists(f"{stored.directory}/{FIRST_COPY_FILE}"):
            self.keys.add(key)

    def begin(self, key: Key, stored: PartitionLog) -> None:
        """Record that an empty log starts copying from the leader. A compacted log also gets a marker file."""
        is_new = key not in self.keys
        self.keys.add(key)
        home = self._directories.directory_of(stored.topic, stored.partition)
        if is_new and home is not None and stored.config.compacted:
            home.in_background(partial(_mark, stored.fencing.files, stored.directory), _warn_on_failure)

    def forget(self, key: Key) -> None:
        """Stop tracking a log that is being deleted. Its marker file is deleted with the log."""
        self.keys.discard(key)
        self.resumed.discard(key)

    def end(self, key: Key, topic: str) -> None:
        """Stop tracking a new replica because it is now in sync, and delete its marker file."""
        self.resumed.discard(key)
        if key not in self.keys:
            return
        self.keys.remove(key)
        home = self._directories.directory_of(topic, key[1])
        if home is not None and not home.offline:
            stored = home.logs[topic, key[1]]
            paths = [f"{stored.directory}/{FIRST_COPY_FILE}"]
            home.in_background(partial(unlink_all, stored.fencing.files, paths), _warn_on_failure)


def _mark(files: Files, directory: str) -> None:
    """Create the marker file for a new replica. The file means that the replica has never been in sync."""
    files.make_directory(directory)
    files.write_file(f"{directory}/{FIRST_COPY_FILE}", b"")


def _warn_on_failure(_result: object, failure: BaseException | None) -> None:
    if failure is not None and not isinstance(failure, FilesGone):
        log.warning("the file %s cannot be changed: %s", FIRST_COPY_FILE, failure)

"""A folder of periodic backups, each in a subfolder named by its time, with removal of old ones.

/backup/2026-12-21T030000Z/   /backup/2026-12-22T030000Z/   ...
"""

from __future__ import annotations

import fcntl
import os
import re
import shutil
import time
from typing import Self

from moldau.core.base.errors import StorageError
from moldau.core.base.quantities import count_text
from moldau.core.offline.backup.targets import MANIFEST

_FORMAT = "%Y-%m-%dT%H%M%SZ"
_NAME = re.compile(r"\d{4}-\d\d-\d\dT\d{6}Z")


def reject_series(path: str) -> None:
    """Raise StorageError if `path` is a folder of backups instead of a single backup."""
    if backups := [name for name in os.listdir(path) if os.path.exists(f"{path}/{name}/{MANIFEST}")]:
        last = os.path.join(path, max(backups))
        raise StorageError(f"{path} holds {count_text(len(backups), 'backup')}: choose one. The last is {last}")


class BackupSeries:
    """A folder of periodic backups. It stays locked until `close()` is called, so that only one backup runs at a time.

    The constructor raises StorageError if the folder is already locked.
    """

    def __init__(self, folder: str) -> None:
        """Create and lock a folder of periodic backups. Raise StorageError if another backup holds the lock."""
        self._folder = folder
        os.makedirs(folder, mode=0o700, exist_ok=True)
        self._lock = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            fcntl.flock(self._lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(self._lock)
            raise StorageError(f"another backup is running in {folder}: wait for it") from None

    def remove_unfinished(self) -> None:
        """Delete incomplete backups to free their space."""
        for path in self._all():
            if not os.path.exists(f"{path}/{MANIFEST}"):
                shutil.rmtree(path)

    def newest(self) -> str | None:
        return max(self._all(), default=None)

    def next(self, now_s: float) -> str:
        """Return the path for a backup that is taken at `now_s`."""
        return f"{self._folder}/{time.strftime(_FORMAT, time.gmtime(now_s))}"

    def keep(self, count: int) -> int:
        """Delete all but the latest `count` backups, and return how many were deleted."""
        old = sorted(self._all())[:-count]
        for path in old:
            # Delete the manifest first, so that a partly deleted backup counts as incomplete.
            os.unlink(f"{path}/{MANIFEST}")
            shutil.rmtree(path)
        return len(old)

    def close(self) -> None:
        """Release the lock."""
        os.close(self._lock)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _all(self) -> list[str]:
        """Return the paths of all backups in the folder, complete or not."""
        return [f"{self._folder}/{name}" for name in os.listdir(self._folder) if _NAME.fullmatch(name)]

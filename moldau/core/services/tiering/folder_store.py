"""An object store in a folder, which several machines may share.

The file system must support POSIX locks. NFS 4 does.
"""

from __future__ import annotations

import fcntl
import hashlib
import os
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from moldau.core.base.files import OsFiles, writing
from moldau.core.log.remote.config import URL
from moldau.core.log.remote.object_store import Conflict, RemoteError, StoredObject

LOCK_SUFFIX = ".lock"


class FolderStore:
    """Stores objects as files in a folder.

    obstore's own store for folders is not used, because it neither syncs nor writes conditionally.
    """

    def __init__(self, root: str) -> None:
        self._root = root.rstrip("/")
        self._files = OsFiles()

    def get(self, key: str) -> StoredObject | None:
        with self._request("read", key) as path:
            try:
                content = self._files.read_file(path)
            except FileNotFoundError:
                return None
        return StoredObject(content, _version(content) if key.endswith(".json") else "")

    def put(self, key: str, content: bytes) -> None:
        """Write an object, and verify it by reading it back from the disk."""
        with self._request("write", key) as path:
            self._make_folder(os.path.dirname(path))
            self._files.write_file(path, content)
            with writing(self._files, path) as handle:
                self._files.drop_cached(handle)  # so that the next read comes from the disk, not the page cache
                is_equal = self._files.pread(handle, len(content) + 1, 0) == content
                self._files.drop_cached(handle)
        if not is_equal:
            raise RemoteError(f"{path} differs from what was written")

    def replace(self, key: str, content: bytes, version: str | None) -> str:
        """Write an object, and return its new version.

        The stored object must still have `version`. Pass None for a new object.

        Raise Conflict if another writer has changed the object.
        """
        with self._request("write", key) as path:
            if version is None:
                self._make_folder(os.path.dirname(path))
            elif not _exists(path):
                raise Conflict(f"{path} was deleted")
            with writing(self._files, path + LOCK_SUFFIX) as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                stored = self.get(key)
                if (None if stored is None else stored.version) != version:
                    raise Conflict(f"{path} was changed by another writer")
                self._files.write_file(path, content)
        return _version(content)

    def folders(self, path: str) -> list[str]:
        with self._request("list", path) as folder, suppress(FileNotFoundError), os.scandir(folder) as entries:
            return [entry.name for entry in entries if entry.is_dir()]
        return []

    def delete_folder(self, path: str) -> None:
        with self._request("delete", path) as folder:
            if _exists(folder):
                shutil.rmtree(folder)
            if "/" in path:
                with suppress(OSError):  # also remove the parent folder if it is now empty
                    os.rmdir(os.path.dirname(folder))

    def _make_folder(self, path: str) -> None:
        """Create a folder and its missing parents, and sync each new entry."""
        if not os.path.isdir(path):
            self._make_folder(parent := os.path.dirname(path))
            os.makedirs(path, exist_ok=True)
            self._files.sync_directory(parent)

    @contextmanager
    def _request(self, verb: str, key: str) -> Iterator[str]:
        """Provide an object's path, and turn an OSError in the block into a RemoteError."""
        path = f"{self._root}/{key}"
        try:
            yield path
        except OSError as error:
            raise RemoteError(f"cannot {verb} {path}: {error.strerror or error}; check the folder in {URL}") from None


def _exists(path: str) -> bool:
    """Return whether a path exists. Unlike `os.path.exists`, raise OSError if that cannot be determined."""
    try:
        os.stat(path)
    except FileNotFoundError:
        return False
    return True


def _version(content: bytes) -> str:
    return hashlib.sha256(content).hexdigest()

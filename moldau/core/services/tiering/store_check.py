"""Tests that an object store behaves as tiered storage requires, using two small temporary objects."""

from __future__ import annotations

import logging
import os
import threading
from contextlib import suppress

from moldau.core.log.remote.config import ETAG_QUOTES
from moldau.core.log.remote.object_store import Conflict, ObjectStore, RemoteError

log = logging.getLogger("moldau.server")


class StoreCheck:
    """Tests an object store's conditional writes, listings and deletions. A passed test is not repeated."""

    def __init__(self, store: ObjectStore) -> None:
        self._store = store
        self._folder = f"check-{os.urandom(8).hex()}"  # reused, so that failed attempts do not fill the store
        self._lock = threading.Lock()
        self._has_passed = False

    def run(self, is_in_use: bool = False) -> None:
        """Test the store, unless it has passed before. Raise RemoteError with the first fault.

        `is_in_use` means that the cluster already keeps data in this store. In that case, only a failed If-None-Match
        test raises an error. Other faults are only logged, because Moldau 0.4 accepted stores with such faults.
        """
        with self._lock:
            if self._has_passed:
                return
            key = f"{self._folder}/versions.json"
            version = None
            try:
                version = self._test_creation(key)
                self._test_replacement(key, version)
                self._test_objects(f"{self._folder}/segment/chunk")
            except RemoteError as error:
                with suppress(RemoteError):
                    self._store.delete_folder(self._folder)
                if version is None or not is_in_use:
                    raise
                log.warning("the store fails a test, but tiered storage continues to use it: %s", error)
            self._has_passed = True

    def _test_creation(self, key: str) -> str:
        """Test that a conditional write creates an object but does not overwrite it. Return its version."""
        self._replace(key, None)  # ignore a conflict, because an earlier test may have left the object behind
        if (first := self._store.get(key)) is None:
            raise _unsuitable("does not create an object by a conditional write (If-None-Match)")
        if self._replace(key, None):
            raise _unsuitable("ignores conditional writes (If-None-Match)")
        return first.version

    def _test_replacement(self, key: str, version: str) -> None:
        """Test that a conditional write accepts the current version and rejects an outdated version."""
        if not (second := self._replace(key, version)):
            raise RemoteError(
                "the store rejects a conditional write (If-Match) with the object's current ETag. If it expects ETags "
                f"without quotes, set {ETAG_QUOTES}=false; otherwise check any proxy"
            )
        if self._store.get(key) != second:
            raise _unsuitable("does not return the content and ETag that were written last")
        if self._replace(key, version):
            raise _unsuitable("ignores conditional writes (If-Match)")

    def _replace(self, key: str, version: str | None) -> tuple[bytes, str] | None:
        """Write new content. Return it with its version, or None after a conflict."""
        content = os.urandom(16)
        with suppress(Conflict):
            return content, self._store.replace(key, content, version)
        return None

    def _test_objects(self, key: str) -> None:
        """Test that a new object is listed and that a deleted object is gone."""
        self._store.put(key, os.urandom(16))
        if self._store.folders(self._folder) != ["segment"]:
            raise _unsuitable("does not list a new object")
        self._store.delete_folder(self._folder)
        if self._store.get(key) is not None:
            raise _unsuitable("still returns a deleted object")


def _unsuitable(fault: str) -> RemoteError:
    return RemoteError(f"the store {fault}, which is unsafe: upgrade it, and check any proxy or cache")

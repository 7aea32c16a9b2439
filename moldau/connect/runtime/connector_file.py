"""Keeps a file with the connectors that were created over REST. Only a worker without a cluster needs it.

    {"version": 1, "worker": {...}, "connectors": {NAME: {"config": {...}, "state": "PAUSED", "passwords": []}}}

Before a change takes effect, a new file is written, synced and renamed. Only the owner may read the file, because
settings can be literal secrets. Two workers cannot share a file, so a worker locks PATH.lock while it uses the file.

The default file is optional, because many workers run on a read-only file system. If that file cannot be written, a
change still takes effect, with a warning. The next successful write saves the change.
"""

from __future__ import annotations

import fcntl
import hashlib
import logging
import os
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Literal

import msgspec

from moldau.connect.runtime.views import StorageUnavailable
from moldau.core.base.documents import load_struct
from moldau.core.base.errors import ConfigError
from moldau.core.base.files import opened_directory
from moldau.core.base.syncs import sync_file

SETTING = "moldau.connectors.file"
NO_FILE = "none"

_ADVICE = f"set {SETTING} in the worker's file to another path, or to {NO_FILE} to keep connectors only in memory"

logger = logging.getLogger("moldau.connect")


class KeptConnector(msgspec.Struct, frozen=True):
    config: dict[str, str]
    state: Annotated[str, msgspec.Meta(pattern="^(RUNNING|PAUSED|STOPPED)$")] = "RUNNING"
    passwords: list[str] = []  # the names of the settings in `config` that its class declares as secret


class _Content(msgspec.Struct):
    version: Literal[1]
    worker: dict[str, str]
    connectors: dict[str, KeptConnector]


def default_path(worker: Mapping[str, str], environment: Mapping[str, str]) -> Path:
    """Return the default path of the connector file. Its name is a hash of the values that identify the worker."""
    home = environment.get("XDG_STATE_HOME") or os.path.expanduser("~/.local/state")
    directory = environment.get("STATE_DIRECTORY", "").partition(":")[0] or os.path.join(home, "moldau", "connect")
    digest = hashlib.sha256(msgspec.json.encode(worker, order="sorted")).hexdigest()
    return Path(directory, f"connectors-{digest[:16]}.json")


class ConnectorFile:
    """The file that stores a worker's connectors. It is created at the first change. Not thread-safe."""

    def __init__(self, path: Path, worker: Mapping[str, str], *, is_optional: bool = False) -> None:
        self.path = path
        self.connectors: dict[str, KeptConnector] = {}
        self._is_optional = is_optional
        self._unwritten: dict[str, KeptConnector | None] = {}
        self._problem = ""
        self._worker = dict(worker)
        self._lock: int | None = None

    def load(self) -> None:
        """Lock and read the file, if it exists.

        Raise ConfigError if it is unreadable, and StorageUnavailable if another worker uses it.
        """
        if not os.path.exists(self.path):
            return
        # Continue without the lock if the directory is read-only. The first attempt to change a connector reports the
        # error.
        with suppress(OSError):
            self._acquire()
        self.connectors = self._read(self.path).connectors

    def similar_files(self) -> list[tuple[Path, str]]:
        """Find connector files that this worker may have used before one of its settings changed.

        The default file name is a hash of the values that identify the worker. A file is similar if only one of these
        values differs. Return the path of each such file, and a description of the difference. Skip files that have no
        connectors, are in use, or belong to another tenant.
        """
        files = []
        for path in sorted(self.path.parent.glob("connectors-*.json")) if os.path.isdir(self.path.parent) else []:
            with suppress(ConfigError, OSError):
                content = self._read(path)
                other = [f"{key} {text}" for key, text in content.worker.items() if self._worker.get(key) != text]
                is_same_tenant = content.worker.get("tenant") == self._worker.get("tenant")
                if content.connectors and len(other) == 1 and is_same_tenant:
                    with open(f"{path}.lock", "rb") as lock:
                        fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
                    files.append((path, other[0]))
        return files

    def set(self, name: str, connector: KeptConnector | None) -> None:
        """Store a connector, or remove it if `connector` is None.

        Raise StorageUnavailable if the write fails. For an optional file, only log a warning.
        """
        changes = {**self._unwritten, name: connector}
        try:
            self._write(changes)
        except StorageUnavailable as error:
            if not self._is_optional:
                raise StorageUnavailable(f"nothing was changed, because {error}") from None
            # The connector was never saved, so there is nothing to delete.
            if connector is None and name not in self.connectors:
                del changes[name]
            self._problem = str(error)
            self._unwritten = changes
            if name in changes:
                logger.warning("%s: %s", name, self.warning(name))
        else:
            self._unwritten = {}

    def warning(self, name: str) -> str:
        """Return why a restart would undo a connector's last change, or "" if the change is saved. Thread-safe."""
        if name not in self._unwritten:
            return ""
        what = "the last change of this connector" if name in self.connectors else "this connector"
        return f"{what} will not survive a restart of the worker, because {self._problem}"

    def _write(self, changes: Mapping[str, KeptConnector | None]) -> None:
        """Apply the changes and rewrite the file. Raise StorageUnavailable if that fails."""
        try:
            if self._lock is None:
                self.path.parent.mkdir(0o700, parents=True, exist_ok=True)
                self._acquire()
                if self.path.exists():  # another worker has used the file since this one started
                    self.connectors = self._read(self.path).connectors
            connectors = {name: kept for name, kept in {**self.connectors, **changes}.items() if kept is not None}
            self._replace(msgspec.json.format(msgspec.json.encode(_Content(1, self._worker, connectors))) + b"\n")
        except OSError as error:
            raise StorageUnavailable(f"{self.path} cannot be written: {error.strerror}; {_ADVICE}") from None
        self.connectors = connectors

    def close(self) -> None:
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None

    def _acquire(self) -> None:
        """Take the file's lock, or raise StorageUnavailable if another worker holds it."""
        lock = os.open(f"{self.path}.lock", os.O_RDWR | os.O_CREAT, 0o600)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(lock)
            raise StorageUnavailable(f"another worker keeps its connectors in {self.path}; {_ADVICE}") from None
        self._lock = lock

    def _replace(self, content: bytes) -> None:
        temporary = Path(f"{self.path}.tmp")
        temporary.unlink(missing_ok=True)
        with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
            file.write(content)
            file.flush()
            sync_file(file.fileno())
        temporary.replace(self.path)
        with opened_directory(str(self.path.parent)) as directory:
            sync_file(directory)

    @staticmethod
    def _read(path: Path) -> _Content:
        try:
            return load_struct(path.read_bytes(), _Content)
        except OSError as error:
            raise ConfigError(f"cannot read the worker's connectors in {path}: {error.strerror}") from None
        except ValueError as error:
            raise ConfigError(f"{path} is not a file of connectors: {error}; fix it, or move it away") from None

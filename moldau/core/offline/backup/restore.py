"""Restores a backup into empty log directories. It never overwrites existing data.

Files are collected in a temporary folder, and `meta.properties` is moved into place last. No broker accepts a non-empty
directory without that file, so an interrupted restore is never mistaken for a node's data. The next restore starts
over.

    <log dir>/.moldau-restore/orders-0/...   ->   <log dir>/orders-0/...   ->   <log dir>/meta.properties
"""

from __future__ import annotations

import os
import shutil
import tarfile
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import datetime
from typing import IO

import msgspec

from moldau.core.base.documents import load_struct
from moldau.core.base.errors import StorageError
from moldau.core.base.files import OsFiles
from moldau.core.log.file_names import CLEAN_SHUTDOWN_FILE, LOCK_FILE, META_FILE, NEW_HISTORY_FILE, RESTORED_FILE
from moldau.core.metadata.partitions.restored_epochs import BackupEpochs
from moldau.core.offline.backup.creation import BackupFolder, BackupManifest
from moldau.core.offline.backup.series import reject_series
from moldau.core.offline.backup.targets import CHUNK, MANIFEST, copy_file, tar_files

_HARMLESS = frozenset(("lost+found", LOCK_FILE))
# A directory with only this file counts as empty, because emptying it with `mv *` leaves hidden files behind. The
# restore deletes the file, so that the restored logs go through recovery.
_LEFT = frozenset((CLEAN_SHUTDOWN_FILE,))
_PART = ".moldau-restore"


def restore_folder(source: str, paths: Sequence[str], metadata_path: str) -> BackupManifest:
    """Restore a backup folder into empty log directories. Raise StorageError or OSError on failure."""
    reject_series(source)
    manifest = _read(f"{source}/{MANIFEST}", source)
    places = _destinations(manifest, paths, metadata_path)
    with _all_or_nothing(paths):
        for folder, path in places.items():
            top = f"{source}/{folder}" if folder else source
            for name in _files_below(top):
                if name != MANIFEST:
                    target = f"{path}/{_PART}/{name}"
                    os.makedirs(os.path.dirname(target), exist_ok=True)
                    copy_file(f"{top}/{name}", target, os.path.getsize(f"{top}/{name}"))
        _move_into_place({path: f"{path}/{_PART}" for path in places.values()}, metadata_path, manifest)
    return manifest


def restore_stream(stream: IO[bytes], paths: Sequence[str], metadata_path: str) -> BackupManifest:
    """Restore a tar stream into empty log directories, in one pass. Raise StorageError or OSError on failure."""
    # Unpack into one temporary folder first, because the manifest that says where the files belong comes last.
    part = f"{paths[0]}/{_PART}"
    with _all_or_nothing(paths):
        for name, file in tar_files(stream):
            os.makedirs(os.path.dirname(f"{part}/{name}"), exist_ok=True)
            with open(f"{part}/{name}", "xb") as writing:
                shutil.copyfileobj(file, writing, CHUNK)
        manifest = _read(f"{part}/{MANIFEST}", "the archive")
        os.unlink(f"{part}/{MANIFEST}")
        places = _destinations(manifest, paths, metadata_path)
        _move_into_place(
            {path: f"{part}/{folder}" if folder else part for folder, path in places.items()}, metadata_path, manifest
        )
    return manifest


@contextmanager
def _all_or_nothing(paths: Sequence[str]) -> Iterator[None]:
    """Raise StorageError unless the directories are empty, and empty them again if the block fails."""
    for path in paths:
        _check_empty(path)
    for path in paths:
        os.makedirs(path, exist_ok=True)
        _clear(path)
    try:
        yield
    except BaseException as error:
        for path in paths:
            _clear(path)
        if isinstance(error, tarfile.TarError):
            raise StorageError(f"The archive is incomplete: {error}. Nothing was restored") from error
        if isinstance(error, OSError):
            raise StorageError(f"{error.filename or paths[0]}: {error.strerror}. Nothing was restored") from error
        raise


def _check_empty(path: str) -> None:
    """Raise StorageError unless `path` is empty or holds only the remains of an interrupted restore."""
    names = os.listdir(path) if os.path.isdir(path) else []
    was_killed = _PART in names and META_FILE not in names
    if not was_killed and not set(names) <= _HARMLESS | _LEFT:
        raise StorageError(f"{path} is not empty. Move its files away first: a restore overwrites nothing")


def _clear(path: str) -> None:
    """Empty a log directory, except for its lock file and `lost+found`."""
    for name in set(os.listdir(path)) - _HARMLESS:
        place = f"{path}/{name}"
        shutil.rmtree(place, ignore_errors=True) if os.path.isdir(place) else os.unlink(place)


def _move_into_place(tops: Mapping[str, str], metadata_path: str, manifest: BackupManifest) -> None:
    """Move the complete files from their temporary folders into the log directories."""
    for path, top in tops.items():
        for name in os.listdir(top):
            if name not in (_PART, META_FILE):
                shutil.move(f"{top}/{name}", f"{path}/{name}")
        shutil.move(f"{top}/{META_FILE}", f"{path}/{META_FILE}.tmp")
    OsFiles().write_file(f"{metadata_path}/{RESTORED_FILE}", b"")
    epochs = BackupEpochs(int(datetime.fromisoformat(manifest.taken).timestamp()))
    OsFiles().write_file(f"{metadata_path}/{NEW_HISTORY_FILE}", msgspec.json.encode(epochs))
    for path in tops:
        shutil.rmtree(f"{path}/{_PART}", ignore_errors=True)
        _give_to_owner(path)
    _sync(tops)
    for path in sorted(tops, key=lambda path: path == metadata_path):
        os.replace(f"{path}/{META_FILE}.tmp", f"{path}/{META_FILE}")
    _sync(tops)


def _give_to_owner(path: str) -> None:
    """When run as root, give the restored files to the directory's owner, the broker's user."""
    owner = os.stat(path)
    if os.geteuid() == 0 and owner.st_uid != 0:
        for directory, folders, names in os.walk(path):
            for name in (*folders, *names):
                os.chown(f"{directory}/{name}", owner.st_uid, owner.st_gid, follow_symlinks=False)


def _read(path: str, source: str) -> BackupManifest:
    """Read a backup's manifest. Raise StorageError if it is missing, damaged or in an unknown format."""
    try:
        with open(path, "rb") as file:
            manifest = load_struct(file.read(), BackupManifest)
        datetime.fromisoformat(manifest.taken)  # rejects an invalid time
    except FileNotFoundError:
        raise StorageError(f"{source} has no {MANIFEST}: it is not a backup, or the backup is incomplete") from None
    except ValueError as error:
        raise StorageError(f"{MANIFEST} of {source} is not usable: {error}") from error
    if manifest.format != 1:
        raise StorageError(f"{source} has format {manifest.format}, but this version reads only 1: use a newer version")
    return manifest


def _destinations(manifest: BackupManifest, paths: Sequence[str], metadata_path: str) -> dict[str, str]:
    """Map each folder of a backup to the log directory that it is restored into.

    The metadata folder goes to `metadata_path`, and the other folders are assigned in order.
    """
    folders: list[BackupFolder] = manifest.directories
    if len(folders) != len(paths):
        originals = ", ".join(folder.path for folder in folders)
        raise StorageError(
            f"The backup has {len(folders)} log directories ({originals}), but the settings have {len(paths)}. "
            "Set log.dirs to match the backup"
        )
    others = iter(path for path in paths if path != metadata_path)
    return {entry.folder: metadata_path if entry.metadata else next(others) for entry in folders}


def _files_below(top: str) -> Iterator[str]:
    for directory, _, names in os.walk(top):
        for name in names:
            yield os.path.relpath(f"{directory}/{name}", top)


def _sync(paths: Iterable[str]) -> None:
    files = OsFiles()
    for path in paths:
        files.sync_tree(path)

"""Creates a backup of one node's log directories.

A backup holds the files that a start after `kill -9` would find at one instant. `moldau-backup.json` is written last: a
backup without it is incomplete. With several log directories, each gets a numbered folder.

    <backup>/moldau-backup.json                      <backup>/1/..., <backup>/2/...     with several log directories
    <backup>/meta.properties, orders-0/..., ...      a data directory as `serve` takes it

A running broker describes the instant (`BackupSnapshot`) and a `StagingArea` links its files. A stopped broker's files
are taken as they are. Closed segments never change, so they are hard-linked from the log directory or from an earlier
backup where possible. All other files are copied.

Each node of a cluster has its own instant. A share group whose state is newer than its dead-letter topic would lose
dead letters, so there `__share_group_state` is taken first, and all else once the other nodes have taken theirs too.
"""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from itertools import pairwise
from typing import NamedTuple

import msgspec

from moldau import __version__
from moldau.core.base.errors import CorruptData, StorageError
from moldau.core.base.files import OsFiles
from moldau.core.log.file_names import (
    CONTROL_FILE,
    HIGH_WATERMARKS_FILE,
    LOCK_FILE,
    LOG_SUFFIX,
    META_FILE,
    RECOVERY_POINTS_FILE,
    REMOTE_START_FILE,
    RESERVE_FILE,
    START_OFFSETS_FILE,
    WRITTEN_POINTS_FILE,
    is_deleted_directory,
    parse_partition_directory,
)
from moldau.core.log.log_dirs.backup_snapshot import DirectorySnapshot
from moldau.core.log.log_dirs.startup import lock_directory, read_offsets
from moldau.core.log.recovery.checkpoint_files import decode_meta_properties, encode_offsets
from moldau.core.metadata.formatter import METADATA_DIRECTORY
from moldau.core.metadata.topics.topic_names import SHARE_STATE
from moldau.core.offline.backup.control_client import BrokerControlClient, connect_to_broker
from moldau.core.offline.backup.staging_area import BackupFile, StagingArea
from moldau.core.offline.backup.targets import MANIFEST, BackupTarget

ATTEMPTS = 10
PAUSE_S = 0.2

# Files that are valid only for one process or one boot.
_LEFT_OUT = frozenset((LOCK_FILE, CONTROL_FILE, RESERVE_FILE, WRITTEN_POINTS_FILE, MANIFEST))


class BackupFolder(msgspec.Struct, frozen=True):
    """One log directory: its folder in the backup, and its original path."""

    folder: str
    path: str
    metadata: bool


class BackupManifest(msgspec.Struct, frozen=True):
    """The content of `moldau-backup.json`. `taken` is the instant in UTC; `running` is whether the broker ran.

    `unaligned_nodes` are the other brokers of a cluster with share groups whose backups did not start with this one.
    `tiered_topics` have records that are only in remote storage.
    """

    format: int
    version: str
    cluster_id: str
    node_id: int
    taken: str
    running: bool
    partitions: int
    bytes: int
    directories: list[BackupFolder]
    unaligned_nodes: tuple[int, ...] = ()
    tiered_topics: tuple[str, ...] = ()


class _LinkedDirectory(NamedTuple):
    snapshot: DirectorySnapshot
    files: list[BackupFile]


def back_up(
    paths: Sequence[str], target: BackupTarget, wait_for_others: Callable[[], float] | None = None
) -> BackupManifest:
    """Back up one node. Raises StorageError, OSError.

    For a stopped broker `paths` must name all log directories. A running broker reports its own, so one is enough.
    In a cluster with share groups, `wait_for_others` gives the backups of the other nodes time to begin. It returns how
    many seconds it has waited.
    """
    known = [os.path.abspath(path) for path in paths]
    for path in known:
        if not os.path.isdir(path):
            raise StorageError(f"There is no data directory {path}: name the broker's with --data-dir or -c FILE")
    broker = connect_to_broker(known)
    if broker is None:
        return _back_up_stopped(known, target)
    with broker, ExitStack() as stack:
        taken, linked = _snapshot_and_link(broker, known, stack)
        unaligned: tuple[int, ...] = ()
        if wait_for_others is not None and _is_cluster_with_share_groups(broker):
            broker.ask("begun")
            skew_ms = 1000 * wait_for_others()
            head_starts = broker.ask("others", dict[int, int | None])
            unaligned = tuple(sorted(node for node, ms in head_starts.items() if ms is None or ms > skew_ms))
            taken, later = _snapshot_and_link(broker, known, stack)
            linked = {path: _with_share_state(directory, linked[path]) for path, directory in later.items()}
        parts = [(path, files, _checkpoints(snapshot)) for path, (snapshot, files) in linked.items()]
        return _write(parts, target, taken, running=True, unaligned=unaligned)


def _is_cluster_with_share_groups(broker: BrokerControlClient) -> bool:
    state = broker.ask("state")
    return bool(state.get("has_share_state") and state["nodes"] > 1)  # earlier releases report neither


def _with_share_state(directory: _LinkedDirectory, earlier: _LinkedDirectory) -> _LinkedDirectory:
    """Replace the logs of `__share_group_state` with those of an earlier snapshot. Raises StorageError."""
    logs = {log.name: log for log in earlier.snapshot.partitions if log.topic == SHARE_STATE}
    if logs.keys() != {log.name for log in directory.snapshot.partitions if log.topic == SHARE_STATE}:
        raise StorageError(f"Partitions of {SHARE_STATE} were created or moved meanwhile. Back up all nodes again")
    files = [file for file in directory.files if os.path.dirname(file.name) not in logs]
    files += [file for file in earlier.files if os.path.dirname(file.name) in logs]
    partitions = [logs.get(log.name, log) for log in directory.snapshot.partitions]
    return _LinkedDirectory(directory.snapshot._replace(partitions=partitions), files)


def _snapshot_and_link(
    broker: BrokerControlClient, known: Sequence[str], stack: ExitStack
) -> tuple[float, dict[str, _LinkedDirectory]]:
    """Take a snapshot and link its files. Retries if partitions were deleted or moved meanwhile."""
    problem = ""
    for _ in range(ATTEMPTS):
        with ExitStack() as attempt:
            stagings = {path: _staged(path, attempt) for path in known if os.path.isdir(f"{path}/{METADATA_DIRECTORY}")}
            for staging in stagings.values():
                staging.take_metadata_snapshots()
            taken = time.time()
            cut = broker.ask("cut", list[DirectorySnapshot])
            missing: list[str] = []
            for each in cut:
                if each.path not in stagings:
                    stagings[each.path] = _staged(each.path, attempt)
                missing += stagings[each.path].take(each)
            changed = broker.ask("changed", list[str])
            broker.ask("release")
            if not missing and not changed:
                stack.push(attempt.pop_all())
                return taken, {each.path: _LinkedDirectory(each, stagings[each.path].pieces) for each in cut}
            problem = ", ".join([*changed, *missing][:3])
        time.sleep(PAUSE_S)
    raise StorageError(
        f"Partitions were deleted or moved during each of {ATTEMPTS} backup attempts ({problem}). "
        "Try again when the broker is less busy"
    )


def _staged(path: str, stack: ExitStack) -> StagingArea:
    try:
        staging = StagingArea(path)
    except PermissionError as error:
        raise StorageError(f"{path}: {error.strerror}. Run this as the broker's user, or as root") from error
    stack.callback(staging.close)
    return staging


def _checkpoints(cut: DirectorySnapshot) -> dict[str, str]:
    """The offset checkpoint files as of the snapshot."""
    keyed = {(each.topic, each.partition): each for each in cut.partitions}
    offsets = {
        RECOVERY_POINTS_FILE: {key: each.point for key, each in keyed.items()},
        START_OFFSETS_FILE: {key: each.start_offset for key, each in keyed.items() if each.start_offset},
        HIGH_WATERMARKS_FILE: {key: each.watermark for key, each in keyed.items()},
    }
    return {name: encode_offsets(each).decode() for name, each in offsets.items()}


def _back_up_stopped(known: Sequence[str], target: BackupTarget) -> BackupManifest:
    """Back up while holding the directory locks, so that no broker can start."""
    files = OsFiles()
    with ExitStack() as locks:
        for path in known:
            try:
                locks.callback(files.close, lock_directory(files, path))
            except StorageError as error:
                raise StorageError(
                    f"{path} is in use, and its process does not answer `moldau backup`: it is still starting, is "
                    "part of another program, or Apache Kafka. Wait, or stop it, or take a snapshot of the file system"
                ) from error
        parts = [(path, list(_all_files(path)), dict[str, str]()) for path in known]
        return _write(parts, target, time.time(), running=False)


def _all_files(root: str) -> Iterator[BackupFile]:
    watermarks = read_offsets(OsFiles(), root, HIGH_WATERMARKS_FILE)
    for name in sorted(os.listdir(root)):
        path = f"{root}/{name}"
        if os.path.isfile(path) and name not in _LEFT_OUT:
            yield BackupFile(name, path)
        elif os.path.isdir(path) and parse_partition_directory(name) is not None and not is_deleted_directory(name):
            settled = _immutable_segments(path, watermarks.get(parse_partition_directory(name) or ("", 0), 0))
            for each in sorted(os.listdir(path)):
                if os.path.isfile(f"{path}/{each}"):
                    yield BackupFile(f"{name}/{each}", f"{path}/{each}", settled=each in settled)


def _immutable_segments(path: str, watermark: int) -> set[str]:
    segments = sorted(name for name in os.listdir(path) if name.endswith(LOG_SUFFIX))
    return {name for name, following in pairwise(segments) if int(following.removesuffix(LOG_SUFFIX)) <= watermark}


def _write(
    parts: list[tuple[str, list[BackupFile], dict[str, str]]],
    target: BackupTarget,
    taken: float,
    *,
    running: bool,
    unaligned: tuple[int, ...] = (),
) -> BackupManifest:
    folders = [
        BackupFolder("" if len(parts) == 1 else str(number), path, _has_metadata(path))
        for number, (path, _, _) in enumerate(parts, 1)
    ]
    size, partitions, tiered = 0, set(), set()
    for folder, (_, pieces, contents) in zip(folders, parts, strict=True):
        prefix = f"{folder.folder}/" if folder.folder else ""
        for name, content in contents.items():
            target.write(prefix + name, content.encode())
        for piece in pieces:
            try:
                size += target.add(piece._replace(name=prefix + piece.name))
            except FileNotFoundError as error:
                if not running:
                    raise
                raise StorageError(
                    f"{piece.name} is gone: the broker restarted during the backup and removed its staged files. "
                    "Run the backup again"
                ) from error
            if "/" in piece.name:
                partitions.add(prefix + piece.name.partition("/")[0])
            if piece.name.endswith(f"/{REMOTE_START_FILE}"):
                tiered.add(piece.name.partition("/")[0].rpartition("-")[0])
    cluster_id, node_id = _identity(parts[0][0])
    manifest = BackupManifest(
        1,
        __version__,
        cluster_id,
        node_id,
        time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(taken)),
        running,
        len(partitions),
        size,
        folders,
        unaligned,
        tuple(sorted(tiered)),
    )
    target.finish(msgspec.json.format(msgspec.json.encode(manifest)) + b"\n")
    return manifest


def _has_metadata(path: str) -> bool:
    return os.path.isdir(f"{path}/{METADATA_DIRECTORY}")


def _identity(path: str) -> tuple[str, int]:
    try:
        with open(f"{path}/{META_FILE}", "rb") as file:
            meta = decode_meta_properties(file.read())
    except FileNotFoundError:
        raise StorageError(f"{path} is not a data directory: it has no {META_FILE}") from None
    except CorruptData as error:
        raise StorageError(f"{path}/{META_FILE}: {error}") from error
    return meta.cluster_id, meta.node_id

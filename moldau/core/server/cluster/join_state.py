"""Stores the result of `moldau serve --join`, so that the node can restart without asking the cluster.

    join.pending    written before the first start: the node id is only a proposal, which another node may take first
    join.json       the same file, renamed once the controller has accepted this node under that id

Both files are in the metadata directory and hold the fields of `JoinState` as JSON. Before the rename, a node stores no
partition and has no vote. Its id can therefore safely change while join.pending exists.
"""

from __future__ import annotations

import json
from dataclasses import replace
from typing import NamedTuple

from moldau.core.base.documents import load_document
from moldau.core.base.errors import ConfigError, CorruptData, StorageError
from moldau.core.base.files import Files
from moldau.core.log.file_names import LOCK_FILE, META_FILE, parse_partition_directory
from moldau.core.log.recovery.checkpoint_files import decode_meta_properties, encode_meta_properties
from moldau.core.metadata.formatter import JOIN_PENDING_FILE, JOINED_FILE, METADATA_DIRECTORY

STATE_FILE = JOINED_FILE  # re-exported for the command line, which may not import core.metadata


class NodeIdTaken(ConfigError):
    """Another node has registered with the id that a joining node proposed."""


class JoinState(NamedTuple):
    """The settings that a node took over from the cluster when it joined.

    The field `secrets` has the names of secret settings, whose values brokers do not reveal. The field `repeated` has
    the names of settings that the user set explicitly to the cluster's value.
    """

    settings: dict[str, str]
    secrets: list[str]
    repeated: tuple[str, ...] = ()


def read_joined(files: Files, directory: str) -> JoinState | None:
    """Return the stored join state, or None if there is none. Raise StorageError if it is unreadable."""
    return _read(files, f"{directory}/{JOINED_FILE}")


def read_proposal(files: Files, directory: str) -> JoinState | None:
    """Return the state of an unfinished join, or None for a new directory.

    Raise ConfigError if the directory already belongs to a node.
    """
    state = _read(files, f"{directory}/{JOIN_PENDING_FILE}")
    if state is None and files.exists(f"{directory}/{META_FILE}"):
        raise ConfigError(
            f"{directory} belongs to a node that was not added with --join, or its {JOINED_FILE} is lost. Start the "
            "node with its own settings, or join with an empty directory. If the file is lost, add the settings that "
            "the node had copied from the cluster: otherwise a shorter retention could delete records"
        )
    return state


def _read(files: Files, path: str) -> JoinState | None:
    if not files.exists(path):
        return None
    try:
        stored = load_document(json.loads, files.read_file(path))
        return JoinState(dict(stored["settings"]), list(stored["secrets"]), tuple(stored.get("repeated", ())))
    except (OSError, ValueError, KeyError, TypeError) as error:
        raise StorageError(f"{path} cannot be read: {error}") from error


def propose(files: Files, directory: str, log_dirs: list[str], state: JoinState) -> None:
    """Store the settings for a joining node's first start.

    If an earlier attempt has formatted the directories, write the new node id into them.

    Raise StorageError if the directories cannot be prepared.
    """
    try:
        files.make_directory(directory)
        lock = files.lock(f"{directory}/{LOCK_FILE}")
        try:
            for path in dict.fromkeys([directory, *log_dirs]):
                _renumber(files, path, state)
            files.write_file(f"{directory}/{JOIN_PENDING_FILE}", json.dumps(state._asdict(), indent=2).encode())
        finally:
            files.close(lock)
    except BlockingIOError:
        raise StorageError(f"{directory} is in use by another process") from None
    except (OSError, CorruptData) as error:
        raise StorageError(f"{directory} cannot be prepared for joining: {error}") from error


def _renumber(files: Files, directory: str, state: JoinState) -> None:
    """Write the proposed node id into a directory. The directory was formatted by an earlier join attempt.

    Raise StorageError if the directory has partitions or belongs to another cluster.
    """
    path = f"{directory}/{META_FILE}"
    node_id = int(state.settings["node.id"])
    if not files.exists(path):
        return
    meta = decode_meta_properties(files.read_file(path))
    has_partitions = any(parse_partition_directory(name) for name in {*files.list(directory)} - {METADATA_DIRECTORY})
    if has_partitions or meta.cluster_id != state.settings["moldau.cluster.id"]:
        raise StorageError(
            f"{directory} belongs to node {meta.node_id} of cluster {meta.cluster_id}: --join needs an empty directory"
        )
    if meta.node_id != node_id:
        files.write_file(path, encode_meta_properties(replace(meta, node_id=node_id)))


def is_pending(files: Files, directory: str) -> bool:
    """Return whether the node is joining, with an id that the controller has not accepted yet."""
    return files.exists(f"{directory}/{JOIN_PENDING_FILE}")


def confirm(files: Files, directory: str) -> None:
    """Record that the controller accepted this node's id. Raise StorageError if the write fails."""
    try:
        files.rename(f"{directory}/{JOIN_PENDING_FILE}", f"{directory}/{JOINED_FILE}")
        files.sync_directory(directory)
    except OSError as error:
        raise StorageError(f"{directory}/{JOINED_FILE} cannot be written: {error}") from error


def is_formatted(files: Files, directory: str) -> bool:
    return files.exists(f"{directory}/{META_FILE}")

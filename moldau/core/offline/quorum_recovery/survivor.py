"""Changes a stopped node's metadata directory: makes it the only voter, or lets it rejoin a recovered quorum.

    __cluster_metadata-0.<id>-stray/                    a copy of the directory as it was
    __cluster_metadata-0/<offset>-<epoch>.checkpoint    the recovered metadata

These steps are crash-safe. The copy is made durable first. The recovery itself is one atomic write of a snapshot, which
supersedes the log at the next start. After a crash before that write, the node is unchanged, and the command can be
repeated.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

from moldau.core.base.errors import ConfigError, StorageError
from moldau.core.base.files import Files
from moldau.core.config.broker_config import CONTROLLER
from moldau.core.config.node_config import NodeConfig
from moldau.core.log.file_names import METADATA_TOPIC, stray_directory
from moldau.core.log.log_dirs.startup import DirectoryInUse, lock_directory, read_meta
from moldau.core.metadata import loader, record_serde
from moldau.core.metadata.quorum_recovery import recovered_image
from moldau.core.offline.quorum_recovery.stored_log import StoredLog, read_log
from moldau.core.quorum import self_formatted, snapshot
from moldau.core.quorum.recovery import (
    EPOCH_JUMP,
    OFFSET_JUMP,
    REJOIN_FILE,
    Recovery,
    encode_rejoin,
    recovered_between,
)
from moldau.core.quorum.voters import ReplicaKey, Voter, VoterSet
from moldau.core.server.cluster.log_directories import log_dir_paths
from moldau.core.server.cluster.metadata_replica import known_nodes


@contextmanager
def stopped_node(files: Files, configs: NodeConfig) -> Iterator[StoppedNode]:
    """Lock and read a node's metadata directory. Raise StorageError if the node is running or not formatted."""
    path = log_dir_paths(configs.broker)[1]
    if read_meta(files, path) is None:
        raise StorageError(f"{path} is not a data directory: pass the same options as to `moldau serve`")
    try:
        lock = lock_directory(files, path)
    except DirectoryInUse:
        raise StorageError(f"{path} is in use: stop the node first") from None
    try:
        yield StoppedNode(files, configs, path)
    finally:
        files.close(lock)


class StoppedNode:
    """A stopped node that can recover the quorum or rejoin a recovered quorum.

    Its directory is locked, and `own` is its metadata log. The methods raise ConfigError, StorageError or OSError.
    """

    def __init__(self, files: Files, configs: NodeConfig, path: str) -> None:
        """Read a stopped node's metadata log for quorum recovery, and check that it belongs to this node."""
        self._files = files
        self._configs = configs
        self._nodes = known_nodes(configs, "")
        self.own = read_log(files, path, self._nodes.voters)
        self.key = ReplicaKey(self.own.meta.node_id, self.own.meta.directory_id)
        if self.key.id != configs.broker.node_id:
            raise ConfigError(
                f"{path} belongs to node {self.key.id}, but node.id is {configs.broker.node_id}: pass the same "
                "options as to `moldau serve`"
            )

    @property
    def has_missed_recovery(self) -> bool:
        """Whether this node has heard from a recovered quorum, but has not adopted that quorum's metadata."""
        return recovered_between(self.own.end.epoch, self.own.epoch)

    def source(self, other_path: str | None) -> StoredLog:
        """Return the metadata log to recover from. If this node cannot recover, raise an error with the reason.

        `other_path` is a copy of another node's directory. Without it, the node's own log is used.
        """
        own = self.own
        if CONTROLLER not in self._configs.broker.process_roles or not self._nodes.endpoints:
            raise ConfigError(
                f"node {self.key.id} needs the controller role and a controller listener: pass the same options as to "
                "`moldau serve`. If no controller has survived, add the role and the listener"
            )
        if self.has_missed_recovery:
            raise StorageError("the quorum was already recovered from another node: start this node, or use --rejoin")
        source = own if other_path is None else read_log(self._files, os.path.abspath(other_path), self._nodes.voters)
        if source.meta.cluster_id != own.meta.cluster_id:
            raise StorageError(f"{source.path} belongs to cluster {source.meta.cluster_id}, not {own.meta.cluster_id}")
        if source.end < own.end:
            raise StorageError(f"the metadata log in {source.path} is shorter than this node's")
        if not source.image.features:
            raise StorageError(f"{source.path} has no metadata: use another node, or restore a backup")
        if not source.voters.voters:
            raise ConfigError("the quorum is static: pass the node's controller.quorum.voters")
        if source.voters.is_alone(self.key):
            raise StorageError(f"node {self.key.id} is already the only voter: start it")
        return source

    def recover(self, source: StoredLog, copy_id: bytes) -> str:
        """Make this node the only voter, with the metadata of `source`.

        Return the path of a copy of the old metadata directory.
        """
        copy = self._keep_copy(copy_id)
        marker = f"{self.own.directory}/{self_formatted.FILE}"
        # Remove the marker file which says that this node formatted its own directory. With that marker, the node would
        # shut down when other nodes present a different cluster id. That could happen here, because the lost nodes may
        # come back with empty disks and a new cluster id.
        if self._files.exists(marker):
            self._files.unlink(marker)
        id = snapshot.SnapshotId(source.end.offset + OFFSET_JUMP, max(source.epoch, self.own.epoch) + EPOCH_JUMP)
        voters = VoterSet((Voter(self.key, self._nodes.endpoints),))
        values = map(record_serde.encode, loader.dump(recovered_image(source.image, source.voters.ids)))
        written_ms = source.image.timestamp_ms
        batches = snapshot.encode(id, voters, values, written_ms, written_ms, Recovery(id.epoch, *source.end))
        self._files.write_file(f"{self.own.directory}/{id.file}", b"".join(batches))
        return copy

    def check_rejoin(self) -> None:
        if not self.has_missed_recovery:
            raise StorageError(f"node {self.key.id} knows of no recovered quorum to rejoin: start the node as usual")

    def rejoin(self, copy_id: bytes) -> str:
        """Allow the node to replace its metadata with the recovered quorum's.

        Return the path of a copy of the old metadata directory.
        """
        copy = self._keep_copy(copy_id)
        self._files.write_file(f"{self.own.directory}/{REJOIN_FILE}", encode_rejoin(*self.own.end))
        return copy

    def _keep_copy(self, copy_id: bytes) -> str:
        """Make a durable copy of the metadata directory, and return its path."""
        files = self._files
        directory = self.own.directory
        copy = f"{self.own.path}/{stray_directory(METADATA_TOPIC, 0, copy_id)}"
        files.make_directory(copy)
        for name in files.list(directory):
            files.write_file(f"{copy}/{name}", files.read_file(f"{directory}/{name}"))
        files.sync_directory(self.own.path)
        return copy

"""Formats new data directories, and checks that existing ones belong to this node and cluster.

    <metadata dir>/meta.properties             cluster id, node id, directory id (every log dir has one)
                    bootstrap.checkpoint       the features that the first leader writes to the log
                    __cluster_metadata-0/00000000000000000000-0000000000.checkpoint     the voters: this node
                    __cluster_metadata-0/partition.metadata                            the topic's fixed id
                    __cluster_metadata-0/self-formatted                                if formatted at startup

The metadata directory is `metadata.log.dir`, or the first of `log.dirs`. The files match the output of Apache Kafka's
`kafka-storage format --standalone`, with two differences. Kafka adds partition.metadata at its first start, and has no
self-formatted file.

For crash safety, meta.properties is written last. A directory that has only the other files is formatted again.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from moldau.core.base.clock import Clock
from moldau.core.base.errors import ConfigError, CorruptData, StorageError
from moldau.core.base.files import Files
from moldau.core.base.ids import ZERO_UUID, random_uuid, uuid_from_text, uuid_text
from moldau.core.log.file_names import (
    LOCK_FILE,
    META_FILE,
    PARTITION_FILE,
    parse_partition_directory,
    partition_directory,
)
from moldau.core.log.recovery.checkpoint_files import (
    MetaProperties,
    decode_meta_properties,
    encode_meta_properties,
    encode_partition_metadata,
)
from moldau.core.metadata import features, record_serde
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.image.metadata_image import MetadataImage
from moldau.core.metadata.topics.topic_names import CLUSTER_METADATA
from moldau.core.quorum import self_formatted, snapshot
from moldau.core.quorum.raft_messages import METADATA_TOPIC_ID
from moldau.core.quorum.snapshot import SnapshotId
from moldau.core.quorum.voters import STATIC_VOTERS, ReplicaKey, Voter, VoterEndpoint, VoterSet

log = logging.getLogger("moldau.metadata")

BOOTSTRAP_FILE = "bootstrap.checkpoint"
JOIN_PENDING_FILE = "join.pending"  # `moldau serve --join` writes it before the directory is formatted
JOINED_FILE = "join.json"  # the same file after the node has joined
METADATA_DIRECTORY = partition_directory(CLUSTER_METADATA, 0)

_START = SnapshotId(0, 0)
# Files allowed in an unformatted directory; the quickstart keeps the broker's log and its own state there.
_IGNORED = frozenset((LOCK_FILE, "lost+found", "broker.log", "broker.log.1", "quickstart.json"))
_IGNORED |= {JOIN_PENDING_FILE, f"{JOIN_PENDING_FILE}.tmp"}


class StorageIdentity(NamedTuple):
    """The ids of a node's directories. The tuples are in the order of the log dirs.

    An unusable directory has a zero id, and an error message in `problems`. A usable one has an empty string there.
    """

    cluster_id: str
    node_id: int
    directory_ids: tuple[bytes, ...]
    problems: tuple[str, ...] = ()
    metadata_directory_id: bytes = ZERO_UUID


class LogDirFailure(StorageError):
    """One directory's disk has failed; the other directories stay usable."""


class StorageFormatter(NamedTuple):
    """The settings and tools for formatting a node's directories.

    `endpoint` is this node's controller listener, or None if the node does not start its own quorum. `voters` lists the
    initial voters with their directory ids, and must be the same on all of them. `first` holds additional bootstrap
    records, such as the first user. `levels` overrides the default feature levels.

    `automatic` says that a starting node is formatting, rather than an operator. `forbidden`, if not empty, is the
    reason why the metadata directory must not be formatted.
    """

    files: Files
    clock: Clock
    random: Callable[[int], bytes]
    endpoint: VoterEndpoint | None
    first: Sequence[MetadataRecord] = ()
    voters: tuple[Voter, ...] = ()
    levels: Mapping[str, int] = {}
    automatic: bool = False
    forbidden: str = ""

    def new_id(self, node_id: int, *, of_metadata: bool) -> bytes:
        """Return a random directory id, or the predefined id of an initial voter's metadata directory."""
        known = [key.directory_id for key, _, _ in self.voters if key.id == node_id and of_metadata]
        return known[0] if known else random_uuid(self.random(16))


def prepare_directories(
    formatter: StorageFormatter, directories: Sequence[str], node_id: int, cluster_id: str, metadata_directory: str = ""
) -> StorageIdentity:
    """Check every log dir, format the new ones, and return their ids.

    An empty `cluster_id` means the stored id, or a random one. `metadata_directory` defaults to the first log dir, and
    need not be a log dir.

    Raise ConfigError if a directory belongs to another node or cluster. Raise StorageError if the metadata directory or
    all log dirs are unusable, or if there are partitions without metadata.
    """
    if cluster_id:
        _check_cluster_id(cluster_id)
    if len(set(directories)) < len(directories):
        raise ConfigError(f"log.dirs lists a directory twice: {', '.join(directories)}")
    metadata_directory = metadata_directory or directories[0]
    properties, problems = _read_directories(formatter.files, directories, metadata_directory)
    _check_owners(properties, node_id, cluster_id, metadata_directory)
    _check_metadata(formatter.files, properties, metadata_directory)
    if properties[metadata_directory] is None and formatter.forbidden:
        raise StorageError(f"{metadata_directory} is empty: is its disk mounted? {formatter.forbidden}")
    chosen = cluster_id or _stored_or_new_cluster_id(formatter, properties, metadata_directory)
    ids, format_problems = _format_new_directories(formatter, properties, node_id, chosen, metadata_directory)
    problems |= format_problems
    if all(path in problems for path in directories):
        raise StorageError("no log dir can be used: " + "; ".join(problems.values()))
    return StorageIdentity(
        chosen,
        node_id,
        tuple(ids.get(path, ZERO_UUID) for path in directories),
        tuple(problems.get(path, "") for path in directories),
        ids[metadata_directory],
    )


def _read_directories(
    files: Files, directories: Sequence[str], metadata_directory: str
) -> tuple[dict[str, MetaProperties | None], dict[str, str]]:
    """Return the properties of each readable directory, and an error message for each failed one.

    A new directory has None. Raise LogDirFailure if the metadata directory has failed.
    """
    properties: dict[str, MetaProperties | None] = {}
    problems: dict[str, str] = {}
    for path in dict.fromkeys([metadata_directory, *directories]):
        try:
            properties[path] = _read_meta_properties(files, path)
        except LogDirFailure as error:
            if path == metadata_directory:
                raise
            problems[path] = str(error)
    return properties, problems


def _stored_or_new_cluster_id(
    formatter: StorageFormatter, properties: Mapping[str, MetaProperties | None], metadata_directory: str
) -> str:
    """Return the cluster id of the formatted directories, or a random id if the node starts its own quorum.

    Raise ConfigError for a new node of a multi-node cluster.
    """
    owner = next((meta.cluster_id for meta in properties.values() if meta is not None), "")
    if owner:
        return owner
    if formatter.endpoint is None:
        raise ConfigError(
            f"{metadata_directory} is new, and this node belongs to a multi-node cluster: set moldau.cluster.id to "
            "the same id on every node (`moldau storage random-uuid` generates one)"
        )
    return uuid_text(random_uuid(formatter.random(16)))


def _format_new_directories(
    formatter: StorageFormatter,
    properties: Mapping[str, MetaProperties | None],
    node_id: int,
    cluster_id: str,
    metadata_directory: str,
) -> tuple[dict[str, bytes], dict[str, str]]:
    """Format the directories that have no id yet. Return each usable directory's id, and each failed one's error.

    Raise LogDirFailure if the metadata directory has failed. Raise ConfigError if two directories have the same id.
    """
    problems: dict[str, str] = {}
    ids: dict[str, bytes] = {}
    for path, meta in properties.items():
        if meta is None or meta.directory_id == ZERO_UUID:
            is_new = meta is None and path == metadata_directory
            meta = MetaProperties(cluster_id, node_id, formatter.new_id(node_id, of_metadata=is_new))
            try:
                _format(formatter, path, meta, with_metadata=is_new)
            except LogDirFailure as error:
                if path == metadata_directory:
                    raise
                problems[path] = str(error)
                continue
        if meta.directory_id in ids.values():
            raise ConfigError(f"{path} has the same directory id as another log dir: one is a copy of the other")
        ids[path] = meta.directory_id
    return ids, problems


def _check_owners(properties: Mapping[str, MetaProperties | None], node_id: int, cluster_id: str, first: str) -> None:
    """Raise ConfigError unless all formatted directories belong to this node and to one cluster.

    Raise StorageError if the metadata directory `first` is new although another directory is formatted.
    """
    owner = ""
    for path, meta in properties.items():
        if meta is not None:
            _check_owner(path, meta, node_id, cluster_id or owner)
            owner = meta.cluster_id
    if owner and properties[first] is None:
        raise StorageError(
            f"{first} is new, so it lacks the metadata of cluster {owner}: set metadata.log.dir to the directory with "
            "the metadata, or move the new directory to the end of log.dirs"
        )


def _check_metadata(files: Files, properties: Mapping[str, MetaProperties | None], first: str) -> None:
    """Raise StorageError if directory `first` has no metadata log, although the node has data.

    With an empty metadata log, the node would no longer recognize any of its existing partitions.
    """
    if properties[first] is None or files.exists(f"{first}/{METADATA_DIRECTORY}"):
        return
    names = {path: files.list(path) for path, meta in properties.items() if meta is not None}
    for path, inside in names.items():
        if METADATA_DIRECTORY in inside:
            raise StorageError(
                f"the metadata is in {path}, not in {first}: put {path} first in log.dirs, or set metadata.log.dir"
            )
    for path, inside in names.items():
        for name in inside:
            if parse_partition_directory(name) is not None:
                raise StorageError(
                    f"{path} holds {name}, but {first} has no metadata for it: put the directory that contains "
                    f"{METADATA_DIRECTORY} first in log.dirs, or set it as metadata.log.dir"
                )


def read_bootstrap(files: Files, directory: str) -> list[MetadataRecord]:
    """Read a new cluster's first records from bootstrap.checkpoint, or use defaults if it is missing.

    Raise StorageError if the file is unreadable or from a newer release.
    """
    path = f"{directory}/{BOOTSTRAP_FILE}"
    if not files.exists(path):
        return features.decide_bootstrap(MetadataImage()).records
    try:
        entries = snapshot.decode(files.read_file(path), BOOTSTRAP_FILE)
        return features.upgrade_bootstrap_records(
            [record_serde.decode(value) for entry in entries for value in entry.values]
        )
    except CorruptData as error:
        raise StorageError(f"{path}: {error}") from error


def _read_meta_properties(files: Files, path: str) -> MetaProperties | None:
    """Read a directory's meta.properties, or return None if the directory is new.

    Raise LogDirFailure after a disk error.
    """
    try:
        files.make_directory(path)
        names = [name for name in files.list(path) if name not in _IGNORED]
        if META_FILE not in names:
            _check_empty(files, path, names)
            return None
        return decode_meta_properties(files.read_file(f"{path}/{META_FILE}"))
    except CorruptData as error:
        raise StorageError(f"{path}/{META_FILE}: {error}") from error
    except OSError as error:
        raise LogDirFailure(f"{path} cannot be used as a data directory: {error.strerror or error}") from error


def _check_empty(files: Files, path: str, names: list[str]) -> None:
    """Raise StorageError if a directory holds anything but the remains of an interrupted format."""
    left = [name for name in names if name not in (BOOTSTRAP_FILE, f"{META_FILE}.tmp", f"{BOOTSTRAP_FILE}.tmp")]
    if left == [METADATA_DIRECTORY]:
        inside = files.list(f"{path}/{METADATA_DIRECTORY}")
        left = [name for name in inside if not name.startswith((_START.file, PARTITION_FILE, self_formatted.FILE))]
    if left:
        raise StorageError(
            f"{path} holds {left[0]} but no {META_FILE}: use an empty directory, or a data directory of Moldau or "
            "Apache Kafka"
        )


def _check_cluster_id(cluster_id: str) -> None:
    try:
        uuid_from_text(cluster_id)
    except ValueError as error:
        raise ConfigError(f"Invalid value {cluster_id} for configuration moldau.cluster.id: {error}") from error


def _check_owner(path: str, meta: MetaProperties, node_id: int, cluster_id: str) -> None:
    if meta.node_id != node_id:
        raise ConfigError(f"{path} belongs to node {meta.node_id}, but node.id is {node_id}")
    if cluster_id and meta.cluster_id != cluster_id:
        raise ConfigError(f"{path} belongs to cluster {meta.cluster_id}, not to {cluster_id}")


def _format(formatter: StorageFormatter, path: str, meta: MetaProperties, *, with_metadata: bool) -> None:
    files = formatter.files
    try:
        if with_metadata:
            _write_metadata(formatter, path, ReplicaKey(meta.node_id, meta.directory_id))
        files.write_file(f"{path}/{META_FILE}", encode_meta_properties(meta))
    except OSError as error:
        raise LogDirFailure(f"{path} cannot be formatted: {error.strerror or error}") from error
    log.info("formatted %s for node %d of cluster %s", path, meta.node_id, meta.cluster_id)


def _write_metadata(formatter: StorageFormatter, path: str, me: ReplicaKey) -> None:
    """Create the initial files of a metadata directory, with the voters and bootstrap records."""
    files = formatter.files
    now_ms = formatter.clock.wall_ms()
    files.make_directory(f"{path}/{METADATA_DIRECTORY}")
    topic = encode_partition_metadata(METADATA_TOPIC_ID)
    files.write_file(f"{path}/{METADATA_DIRECTORY}/{PARTITION_FILE}", topic)
    marker = f"{path}/{METADATA_DIRECTORY}/{self_formatted.FILE}"
    if formatter.automatic:
        files.write_file(marker, b"")
    voters = formatter.voters or (() if formatter.endpoint is None else (Voter(me, (formatter.endpoint,)),))
    if voters:
        start = b"".join(snapshot.encode(_START, VoterSet(voters), [], now_ms, now_ms))
        files.write_file(f"{path}/{METADATA_DIRECTORY}/{_START.file}", start)
    known = [*features.decide_bootstrap(MetadataImage(), formatter.levels).records, *formatter.first]
    values = [record_serde.encode(record) for record in known]
    bootstrap = b"".join(snapshot.encode(_START, VoterSet((), STATIC_VOTERS), values, 0, now_ms))
    files.write_file(f"{path}/{BOOTSTRAP_FILE}", bootstrap)

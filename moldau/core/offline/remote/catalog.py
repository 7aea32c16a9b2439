"""Reads the owner, topics and manifests of a tiered storage bucket.

All functions block, and raise RemoteError if the store fails.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import partial

from moldau.core.base.errors import ConfigError
from moldau.core.base.files import OsFiles
from moldau.core.config.node_config import parse_node_config
from moldau.core.log.remote.bucket import Bucket, takeover_hint
from moldau.core.log.remote.config import URL, RemoteConfig
from moldau.core.log.remote.manifest import (
    CLAIM,
    DELETED,
    MANIFEST,
    TOPICS,
    Claim,
    Deletion,
    Manifest,
    decode,
    partition_path,
)
from moldau.core.log.remote.object_store import DamagedObject
from moldau.core.server.cluster.join_state import read_joined
from moldau.core.services.tiering.open_bucket import open_bucket

# Used to detect an implausible partition count. A manifest counts as damaged if more than this many of its topic's
# partitions are missing.
MISSING_PARTITIONS_MAX = 10_000


@dataclass(frozen=True, slots=True)
class StoredTopic:
    """A topic's folder in the bucket. Each partition has an entry in either `manifests` or `problems`."""

    name: str
    id: str
    manifests: dict[int, Manifest]
    problems: dict[int, str]

    @property
    def partitions(self) -> int:
        return len(self.manifests) + len(self.problems)

    def path(self, partition: int) -> str:
        return partition_path(f"{self.name}/{self.id}", partition)


@dataclass(frozen=True, slots=True)
class Owner:
    """The cluster that may write to the bucket. `takeover` is the command that makes another cluster the owner."""

    cluster_id: str
    takeover: str


class Catalog:
    """Lists the contents of the tiered storage bucket."""

    def __init__(self, settings: Mapping[str, str]) -> None:
        """Set up access to the bucket in a broker's `settings`, without sending a request.

        Raise ConfigError if the settings are invalid.
        """
        self.config = _remote_config(settings)
        self.bucket = open_bucket(self.config)

    def owner(self) -> Owner | None:
        """Return the cluster that owns this location in the bucket. Return None if no cluster has written there.

        Only the owner may write. Raise DamagedObject if the ownership file, cluster.json, is unreadable.
        """
        stored = self.bucket.store.get(CLAIM)
        claim = None if stored is None else decode(stored.content, Claim, CLAIM)
        return None if claim is None else Owner(claim.cluster_id, takeover_hint(claim.token))

    def names(self) -> list[str]:
        return sorted(self.bucket.store.folders(TOPICS))

    def ids(self, name: str) -> list[str]:
        return sorted(self.bucket.store.folders(f"{TOPICS}/{name}"))

    def topics(self, name: str) -> list[StoredTopic]:
        """Return the stored topics with this name, one for each topic id.

        There are several if different clusters used the name, or a deleted topic is not purged yet.
        """
        return [self._topic(name, topic_id) for topic_id in self.ids(name)]

    def purge_time(self, topic: StoredTopic) -> str | None:
        """Return when the objects of a deleted topic are purged, in ISO format. Return None for any other topic."""
        stored = self.bucket.store.get(key := f"{TOPICS}/{topic.name}/{topic.id}/{DELETED}")
        if stored is not None:
            with suppress(DamagedObject):  # a damaged marker must not prevent a restore
                deletion = decode(stored.content, Deletion, key)
                if all(manifest.leader_epoch <= deletion.leader_epoch for manifest in topic.manifests.values()):
                    return datetime.fromtimestamp(deletion.kept_until_ms // 1000, UTC).isoformat()
        return None

    def _topic(self, name: str, topic_id: str) -> StoredTopic:
        """Load the manifests of a topic's partitions, and note which are missing or damaged."""
        topic = StoredTopic(name, topic_id, manifests={}, problems={})
        folders = self.bucket.store.folders(f"{TOPICS}/{name}/{topic_id}")
        partitions_max = len(folders) + MISSING_PARTITIONS_MAX
        present = sorted(int(folder) for folder in folders if folder.isdecimal() and int(folder) < partitions_max)
        load = partial(_load, self.bucket, partitions_max)
        with ThreadPoolExecutor(self.config.reader_threads) as pool:
            loaded = dict(zip(present, pool.map(load, map(topic.path, present)), strict=True))
        counts = (manifest.partitions for manifest in loaded.values() if isinstance(manifest, Manifest))
        for partition in range(max([max(present, default=0) + 1, *counts])):
            manifest = loaded.get(partition) or f"{topic.path(partition)}/{MANIFEST} is missing"
            if isinstance(manifest, Manifest):
                topic.manifests[partition] = manifest
            else:
                topic.problems[partition] = manifest
        return topic


def key_names(manifest: Manifest, abandoned: Iterable[Manifest] = ()) -> list[str]:
    """Return the names of the master keys that are needed to read a partition.

    `abandoned` holds earlier manifests of the partition. Some of their segments may still be stored, as listed in
    `manifest.kept`. The keys of those segments are included too.
    """
    keys = {*(segment.key for segment in manifest.segments), *(run.key for run in manifest.runs)}
    keys.update(segment.key for old in abandoned for segment in old.segments if segment.name in manifest.kept)
    return sorted({key.partition(":")[0] for key in keys if key})


def _load(bucket: Bucket, partitions_max: int, path: str) -> Manifest | str | None:
    """Return a partition's manifest. Return an error message for an unusable manifest, and None if there is none."""
    try:
        stored = bucket.manifest(path)
    except DamagedObject as error:
        return str(error)
    if stored is not None and (count := stored.manifest.partitions) > partitions_max:
        return f"{path}/{MANIFEST} lists {count} partitions, far more than the store has: restore an earlier version"
    return None if stored is None else stored.manifest


def _remote_config(settings: Mapping[str, str]) -> RemoteConfig:
    """Return a broker's tiered storage config. Raise ConfigError if it has no URL."""
    config = parse_node_config(settings).remote
    if not config.url:  # fall back to the cluster's settings, which a node stores when it starts with --join
        directory = settings.get("metadata.log.dir") or settings["log.dirs"].split(",")[0].strip()
        if (state := read_joined(OsFiles(), directory)) is not None:
            stored = {name: value for name, value in state.settings.items() if name.startswith("moldau.remote.")}
            config = parse_node_config({**stored, **settings}).remote
    if not config.url:
        raise ConfigError(f"{URL} is not set: give a broker's settings with -c FILE, or -X {URL}=URL")
    return config

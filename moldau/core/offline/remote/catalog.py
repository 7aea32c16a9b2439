"""The owner, topics and manifests of a bucket. Functions block, and raise RemoteError if the store fails."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial

from moldau.core.base.errors import ConfigError
from moldau.core.base.files import OsFiles
from moldau.core.log.remote.bucket import Bucket, takeover_hint
from moldau.core.log.remote.config import URL, RemoteConfig
from moldau.core.log.remote.manifest import CLAIM, MANIFEST, TOPICS, Claim, Manifest, decode, partition_path
from moldau.core.log.remote.object_store import DamagedObject
from moldau.core.server.cluster.join_state import read_joined
from moldau.core.server.config.node_config import parse_node_config
from moldau.core.server.remote.open_bucket import open_bucket

MISSING_PARTITIONS_MAX = 10_000  # each is reported; a number that implies more is taken to be wrong


@dataclass(frozen=True, slots=True)
class StoredTopic:
    """One folder of a topic. Each partition is in `manifests`, or has its reason in `problems`."""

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
    """The cluster that may write. `takeover` is the command that makes another one the owner."""

    cluster_id: str
    takeover: str


class Catalog:
    def __init__(self, settings: Mapping[str, str]) -> None:
        """`settings` are a broker's. Sends no request. Raises ConfigError."""
        self.config = _remote_config(settings)
        self.bucket = open_bucket(self.config)

    def owner(self) -> Owner | None:
        """None if no cluster has written to the prefix. Raises DamagedObject."""
        stored = self.bucket.store.get(CLAIM)
        claim = None if stored is None else decode(stored.content, Claim, CLAIM)
        return None if claim is None else Owner(claim.cluster_id, takeover_hint(claim.token))

    def names(self) -> list[str]:
        return sorted(self.bucket.store.folders(TOPICS))

    def ids(self, name: str) -> list[str]:
        return sorted(self.bucket.store.folders(f"{TOPICS}/{name}"))

    def topics(self, name: str) -> list[StoredTopic]:
        """One for each id. A name has several if clusters, or a topic that is not purged yet, have shared it."""
        return [self._topic(name, topic_id) for topic_id in self.ids(name)]

    def _topic(self, name: str, topic_id: str) -> StoredTopic:
        topic = StoredTopic(name, topic_id, {}, {})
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
    """The master keys that are needed to read a partition, and its kept segments."""
    keys = {*(segment.key for segment in manifest.segments), *(run.key for run in manifest.runs)}
    keys.update(segment.key for each in abandoned for segment in each.segments if segment.name in manifest.kept)
    return sorted({key.partition(":")[0] for key in keys if key})


def _load(bucket: Bucket, partitions_max: int, path: str) -> Manifest | str | None:
    """The manifest, why it is unusable, or None if there is none."""
    try:
        stored = bucket.manifest(path)
    except DamagedObject as error:
        return str(error)
    if stored is not None and (count := stored.manifest.partitions) > partitions_max:
        return f"{path}/{MANIFEST} names {count} partitions, far more than the store has: restore an earlier version"
    return None if stored is None else stored.manifest


def _remote_config(settings: Mapping[str, str]) -> RemoteConfig:
    config = parse_node_config(settings).remote
    if not config.url:  # a node that was started with --join has stored the cluster's settings
        directory = settings.get("metadata.log.dir") or settings["log.dirs"].split(",")[0].strip()
        if (state := read_joined(OsFiles(), directory)) is not None:
            stored = {name: value for name, value in state.settings.items() if name.startswith("moldau.remote.")}
            config = parse_node_config({**stored, **settings}).remote
    if not config.url:
        raise ConfigError(f"{URL} is not set: give a broker's settings with -c FILE, or -X {URL}=URL")
    return config

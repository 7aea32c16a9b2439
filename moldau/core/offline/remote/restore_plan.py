"""Plans the restore of a topic from tiered storage: its configs, and how much retention would delete at once."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from moldau.core.log.config import FOLDER_ID, RESTORE_EPOCH, RESTORE_ID
from moldau.core.log.remote.manifest import Manifest
from moldau.core.metadata.configs.remote_topics import ENABLE
from moldau.core.offline.remote.catalog import StoredTopic
from moldau.core.protocol.batch import NO_TIMESTAMP
from moldau.core.protocol.mirrors import FORCED_EPOCH, MIRROR

# How much a restore raises the leader epoch. The original cluster may have had later leaders that wrote no manifest,
# and consumers may remember their epochs.
EPOCH_MARGIN = 1000
ID_CONFIG = RESTORE_ID
FOLDER_CONFIG = FOLDER_ID
FIXED_CONFIGS = (ENABLE, RESTORE_ID, RESTORE_EPOCH)
# Configs with these prefixes are not restored, because they refer to the brokers or mirrors of the old cluster.
_NOT_RESTORED = (MIRROR, FORCED_EPOCH, "leader.replication.throttled.", "follower.replication.throttled.")


class RestoreConfigs(NamedTuple):
    """The configs for a restored topic.

    `disputed` names the configs on which the manifests disagree, because a change had not reached them all.
    """

    values: dict[str, str]
    disputed: list[str]


def restore_configs(topic: StoredTopic) -> RestoreConfigs:
    """Return the configs for restoring a topic from tiered storage.

    Each partition's manifest has a copy of the topic's configs, and the most common copy is used. Settings are added
    that make the new leaders adopt the remote records.
    """
    manifests = topic.manifests.values()
    versions = Counter(
        frozenset(entry for entry in manifest.configs.items() if not entry[0].startswith(_NOT_RESTORED))
        for manifest in manifests
    )
    chosen = versions.most_common(1)[0][0]
    disputed = sorted({name for version in versions for name, _ in version ^ chosen})
    epoch = max(max(manifest.leader_epoch, manifest.epoch_at(manifest.end_offset)) for manifest in manifests)
    fixed = {ENABLE: "true", RESTORE_ID: topic.id, RESTORE_EPOCH: str(epoch + EPOCH_MARGIN)}
    return RestoreConfigs(dict(sorted(chosen)) | fixed, disputed)


def expiring_offsets(manifest: Manifest, retention_ms: int, retention_bytes: int, now_ms: int) -> int:
    """Return how many offsets of a restored partition these retention settings would delete at once."""
    offset = manifest.start_offset
    size = sum(segment.size for segment in manifest.segments)
    for segment in manifest.segments:
        size -= segment.size
        newest = segment.uploaded_ms if segment.max_timestamp == NO_TIMESTAMP else segment.max_timestamp
        if not (0 <= retention_bytes <= size or 0 <= retention_ms < now_ms - newest):
            break
        offset = segment.end_offset
    return offset - manifest.start_offset

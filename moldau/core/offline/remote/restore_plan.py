"""The settings of a topic that continues a folder of the bucket, and what its retention would delete. Pure."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple

from moldau.core.log.config import RESTORE_EPOCH, RESTORE_ID
from moldau.core.log.remote.manifest import Manifest
from moldau.core.metadata.configs.remote_topics import ENABLE
from moldau.core.offline.remote.catalog import StoredTopic
from moldau.core.protocol.batch import NO_TIMESTAMP

# The original cluster may have had later leaders that wrote no manifest, and consumers may remember their epochs.
EPOCH_MARGIN = 1000
ID_CONFIG = RESTORE_ID
FIXED_CONFIGS = (ENABLE, RESTORE_ID, RESTORE_EPOCH)
_THROTTLES = ("leader.replication.throttled.", "follower.replication.throttled.")  # they name the old brokers


class RestoreConfigs(NamedTuple):
    """`disputed`: the configs that differ between the manifests, because a change had not reached all of them."""

    values: dict[str, str]
    disputed: list[str]


def restore_configs(topic: StoredTopic) -> RestoreConfigs:
    """The configs that most manifests have, and those that make the leaders adopt the remote records."""
    manifests = topic.manifests.values()
    versions = Counter(
        frozenset(entry for entry in manifest.configs.items() if not entry[0].startswith(_THROTTLES))
        for manifest in manifests
    )
    chosen = versions.most_common(1)[0][0]
    disputed = sorted({name for version in versions for name, _ in version ^ chosen})
    epoch = max(max(manifest.leader_epoch, manifest.epoch_at(manifest.end_offset)) for manifest in manifests)
    fixed = {ENABLE: "true", RESTORE_ID: topic.id, RESTORE_EPOCH: str(epoch + EPOCH_MARGIN)}
    return RestoreConfigs(dict(sorted(chosen)) | fixed, disputed)


def expiring_offsets(manifest: Manifest, retention_ms: int, retention_bytes: int, now_ms: int) -> int:
    """How many offsets of a partition its leader would delete at once."""
    offset, size = manifest.start_offset, sum(segment.size for segment in manifest.segments)
    for segment in manifest.segments:
        size -= segment.size
        newest = segment.uploaded_ms if segment.max_timestamp == NO_TIMESTAMP else segment.max_timestamp
        if not (0 <= retention_bytes <= size or 0 <= retention_ms < now_ms - newest):
            break
        offset = segment.end_offset
    return offset - manifest.start_offset

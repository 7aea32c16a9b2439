"""The names of files and directories in a log directory, as in Kafka.

<log dir>/orders-0/                       partition 0 of topic "orders"
<log dir>/orders-0/00000000000000000042.log, .index, .timeindex, .snapshot
<log dir>/orders-0.4e1c...-delete/        a deleted partition whose files are not removed yet
<log dir>/orders-0.4e1c...-future/        a partition that is being moved here
<log dir>/orders-0.4e1c...-moved/         a partition that was moved to another log directory (Moldau only)
<log dir>/orders-0.4e1c...-stray/         a partition that the metadata does not know, left to the operator
<log dir>/orders-0.<topic id>-damaged/    the old files of a replica that is being copied again (Moldau only)
"""

from __future__ import annotations

import re
from functools import lru_cache

LOG_SUFFIX = ".log"
INDEX_SUFFIX = ".index"
TIME_INDEX_SUFFIX = ".timeindex"
SNAPSHOT_SUFFIX = ".snapshot"
TRANSACTION_INDEX_SUFFIX = ".txnindex"
TEMPORARY_SUFFIX = ".tmp"
NEW_SUFFIX = ".new"
DELETED_SUFFIX = ".deleted"
CLEANED_SUFFIX = ".cleaned"
SWAP_SUFFIX = ".swap"
SEGMENT_SUFFIXES = (LOG_SUFFIX, INDEX_SUFFIX, TIME_INDEX_SUFFIX, TRANSACTION_INDEX_SUFFIX, SNAPSHOT_SUFFIX)

EPOCHS_FILE = "leader-epoch-checkpoint"
PARTITION_FILE = "partition.metadata"
VERSIONS_FILE = "moldau-versions"  # the stream index that earlier releases wrote; it is deleted, never read
STREAM_RUN_PREFIX = "moldau-streams-"
ORIGINAL_SUFFIX = ".original"  # a damaged segment as it was before recovery truncated it
DAMAGE_FILE = "moldau-damaged"
FIRST_COPY_FILE = "moldau-first-copy"
RESTORED_FILE = "moldau-restored"
NEW_HISTORY_FILE = "moldau-new-history"
REMOTE_START_FILE = "moldau-remote-start"
REMOTE_RESTORED_FILE = "moldau-remote-restored"
REMOTE_CACHE_DIRECTORY = "remote-log-index-cache"  # Kafka's name, so that Kafka can still open the log directory
META_FILE = "meta.properties"
MIRROR_KEY_FILE = "moldau-mirror-key"
RECOVERY_POINTS_FILE = "recovery-point-offset-checkpoint"
START_OFFSETS_FILE = "log-start-offset-checkpoint"
HIGH_WATERMARKS_FILE = "replication-offset-checkpoint"
WRITTEN_POINTS_FILE = "moldau-written-point-checkpoint"
CLEANER_OFFSETS_FILE = "cleaner-offset-checkpoint"
REMOVAL_OFFSETS_FILE = "moldau-removal-offset-checkpoint"  # progress in removing the records of deleted streams
SEGMENTS_FILE = "moldau-segments-checkpoint"
CLEAN_SHUTDOWN_FILE = ".kafka_cleanshutdown"
LOCK_FILE = ".lock"
RESERVE_FILE = "moldau-reserve"
CONTROL_FILE = "moldau-control"

METADATA_TOPIC = "__cluster_metadata"

NAME_MAX = 255
DELETE_SUFFIX = "-delete"
STRAY_SUFFIX = "-stray"
FUTURE_SUFFIX = "-future"
MOVED_SUFFIX = "-moved"
DAMAGED_SUFFIX = "-damaged"
_DAMAGED = re.compile(r".+-(\d{1,10})\.([0-9a-f]{32})-damaged")
_DELETED = re.compile(r".+-\d+\.[0-9a-f]{32}-delete")
_MOVING = re.compile(r"([a-zA-Z0-9._-]+)-(\d{1,10})\.[0-9a-f]{32}(-future|-moved)")
_PARTITION = re.compile(r"([a-zA-Z0-9._-]+)-(\d{1,10})")
_STREAM_RUN = re.compile(STREAM_RUN_PREFIX + r"([0-9]{1,19})-([0-9]{1,19})")
_SEGMENT_FILE = re.compile(r"(\d{20})(\.log|\.index|\.timeindex|\.snapshot|\.txnindex)")


def partition_directory(topic: str, partition: int) -> str:
    return f"{topic}-{partition}"


def parse_partition_directory(name: str) -> tuple[str, int] | None:
    """Return the topic and partition in a directory name, or None if it is not a partition's directory."""
    match = _PARTITION.fullmatch(name)
    if match is None or name.endswith((DELETE_SUFFIX, FUTURE_SUFFIX, STRAY_SUFFIX)):
        return None
    return match[1], int(match[2])


def deleted_directory(topic: str, partition: int, unique: bytes) -> str:
    """Return the name that a partition's directory gets when it is deleted. `unique` is 16 random bytes."""
    suffix = f"-{partition}.{unique.hex()}{DELETE_SUFFIX}"
    return topic[: NAME_MAX - len(suffix)] + suffix


def deleted_stem(topic: str, partition: int) -> str:
    """Return the name that a partition's directory gets when it is deleted, without the random id and the suffix."""
    return deleted_directory(topic, partition, bytes(16)).rpartition(".")[0]


def is_deleted_directory(name: str) -> bool:
    return _DELETED.fullmatch(name) is not None


def moving_directory(topic: str, partition: int, unique: bytes, suffix: str) -> str:
    """Return the directory name of a moving partition. The name may exceed NAME_MAX.

    `suffix` is FUTURE_SUFFIX for the new copy, and MOVED_SUFFIX for the old directory.
    """
    return f"{topic}-{partition}.{unique.hex()}{suffix}"


def parse_moving_directory(name: str) -> tuple[str, int, str] | None:
    """Return the topic, partition and suffix in the directory name of a moving partition, or None."""
    match = _MOVING.fullmatch(name)
    return None if match is None else (match[1], int(match[2]), match[3])


def stray_directory(topic: str, partition: int, unique: bytes) -> str:
    """Return the directory name for a partition that is not in the metadata. `unique` is 16 random bytes."""
    suffix = f"-{partition}.{unique.hex()}{STRAY_SUFFIX}"
    return topic[: NAME_MAX - len(suffix)] + suffix


def damaged_directory(topic: str, partition: int, topic_id: bytes) -> str:
    """Return the name under which a damaged replica's directory is kept while the replica is copied again."""
    suffix = f"-{partition}.{topic_id.hex()}{DAMAGED_SUFFIX}"
    return topic[: NAME_MAX - len(suffix)] + suffix


def parse_damaged_directory(name: str) -> tuple[bytes, int] | None:
    """Return the topic id and partition in the directory name of a damaged replica, or None."""
    match = _DAMAGED.fullmatch(name)
    return None if match is None else (bytes.fromhex(match[2]), int(match[1]))


@lru_cache(maxsize=16)  # the first segments of all logs then share their names in memory
def segment_file(base_offset: int, suffix: str) -> str:
    """Return the name of a segment's file: the base offset in twenty digits, and the suffix."""
    return f"{base_offset:020d}{suffix}"


def parse_segment_file(name: str) -> tuple[int, str] | None:
    """Return the base offset and suffix in a segment file's name, or None for other names."""
    match = _SEGMENT_FILE.fullmatch(name)
    return None if match is None else (int(match[1]), match[2])


def stream_run_file(begin: int, end: int) -> str:
    """Return the name of the stream index file that covers the offsets [begin, end)."""
    return f"{STREAM_RUN_PREFIX}{begin}-{end}"


def parse_stream_run_file(name: str) -> tuple[int, int] | None:
    """Return the begin and end offsets in the name of a stream index file, or None for other names."""
    match = _STREAM_RUN.fullmatch(name)
    return None if match is None else (int(match[1]), int(match[2]))


def segment_paths(directory: str, base_offset: int) -> list[str]:
    """Return the paths of all files that a segment may have."""
    return [f"{directory}/{segment_file(base_offset, suffix)}" for suffix in SEGMENT_SUFFIXES]


def snapshot_path(directory: str, offset: int) -> str:
    return f"{directory}/{segment_file(offset, SNAPSHOT_SUFFIX)}"

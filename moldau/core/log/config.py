"""Defines the topic configs, both Kafka 4.3's and `moldau.*`, and the options of a log directory."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass

from moldau.core.base.options import (
    CLUSTER_WIDE,
    GIB,
    KIB,
    LONG_MAX,
    MIB,
    MS_PER_DAY,
    MS_PER_HOUR,
    int32_option,
    option,
)
from moldau.core.base.sync_method import FILES_MAX, METHODS
from moldau.core.base.sync_method import SETTING as SYNC_METHOD
from moldau.core.protocol.messages.describe_configs import ORIGINS_CONFIG, VIEW_CONFIG
from moldau.core.protocol.mirrors import FORCED_EPOCH, MIRROR

SYNCED = "synced"
PAGE_CACHE = "page-cache"

AS_TOTAL_RETENTION = -2  # setting local.retention.* to this value means "use retention.*"
RESTORE_ID = "moldau.remote.restore.topic.id"
RESTORE_EPOCH = "moldau.remote.restore.leader.epoch"
FOLDER_ID = "moldau.remote.folder.id"
KEY_VERSION = "key-version"

_COMPRESSIONS = ("uncompressed", "zstd", "lz4", "snappy", "gzip", "producer")


def _topic_id(text: str) -> str | None:
    """Validate a config value. Return an error message unless `text` is empty or a topic id."""
    return None if re.fullmatch(r"([\w-]{22})?", text, re.ASCII) else "must be a topic id"


def _gzip_level(level: int) -> str | None:
    """Validate a gzip compression level. Return an error message if it is out of range."""
    return None if level == -1 or 1 <= level <= 9 else "Value must be between 1 and 9 or equal to -1"


def _throttled(key: str) -> Callable[[tuple[str, ...]], str | None]:
    """Return a validator for the config `key`, which lists throttled replicas."""
    problem = (
        f"{key} must be the literal '*' or a list of replicas in the following format: "
        "[partitionId]:[brokerId],[partitionId]:[brokerId],..."
    )

    def check(replicas: tuple[str, ...]) -> str | None:
        pairs = [pair.partition(":") for pair in replicas]
        listed = all(colon and partition.isdigit() and broker.isdigit() for partition, colon, broker in pairs)
        return None if listed or replicas == ("*",) else problem

    return check


@dataclass(frozen=True, slots=True, kw_only=True)
class LogConfig:
    """The topic configs. Keys, defaults and ranges are Kafka 4.3's, except for `moldau.*`."""

    segment_bytes: int = int32_option(
        "segment.bytes", GIB, at_least=MIB, doc="The maximum size of a segment file in bytes."
    )
    internal_segment_bytes: int = int32_option(
        "internal.segment.bytes",
        0,
        at_least=0,
        internal=True,
        doc="For tests: a segment size below the minimum of segment.bytes; 0 means segment.bytes.",
    )
    segment_ms: int = option(
        "segment.ms",
        7 * MS_PER_DAY,
        at_least=1,
        doc="The maximum time between the first and the last record of a segment. Then a new segment begins.",
    )
    segment_jitter_ms: int = option(
        "segment.jitter.ms",
        0,
        at_least=0,
        doc="The maximum jitter that is subtracted from segment.ms, so that not all partitions begin new segments at "
        "once.",
    )
    segment_index_bytes: int = int32_option(
        "segment.index.bytes",
        10 * MIB,
        at_least=4,
        doc="The maximum size of an offset index. Then a new segment begins.",
    )
    flush_messages: int = option(
        "flush.messages",
        LONG_MAX,
        at_least=1,
        doc="Sync after this many records. A value of 1 has the same effect as moldau.durability=synced.",
    )
    flush_ms: int = option("flush.ms", LONG_MAX, at_least=0, doc="The maximum time until a record is synced.")
    retention_bytes: int = option(
        "retention.bytes",
        -1,
        doc="The maximum size of a partition. Beyond it the oldest segments are deleted; -1: no limit.",
    )
    retention_ms: int = option(
        "retention.ms",
        7 * MS_PER_DAY,
        at_least=-1,
        doc="Segments whose newest record is older than this are deleted; -1: never.",
    )
    max_message_bytes: int = int32_option(
        "max.message.bytes", 1_048_588, at_least=0, doc="The largest record batch that is accepted."
    )
    index_interval_bytes: int = int32_option(
        "index.interval.bytes", 4 * KIB, at_least=0, doc="Bytes of the log between two index entries."
    )
    delete_retention_ms: int = option(
        "delete.retention.ms",
        MS_PER_DAY,
        at_least=0,
        doc="How long tombstones are kept in a compacted topic.",
    )
    min_compaction_lag_ms: int = option(
        "min.compaction.lag.ms", 0, at_least=0, doc="The minimum age at which a record may be compacted."
    )
    max_compaction_lag_ms: int = option(
        "max.compaction.lag.ms",
        LONG_MAX,
        at_least=1,
        doc="The maximum age at which a record must be compacted.",
    )
    file_delete_delay_ms: int = option(
        "file.delete.delay.ms",
        60_000,
        at_least=0,
        doc="How long files of deleted segments and partitions are kept under another name.",
    )
    min_cleanable_dirty_ratio: float = option(
        "min.cleanable.dirty.ratio",
        0.5,
        at_least=0,
        at_most=1,
        doc="The share of uncompacted bytes in a log at which compaction starts.",
    )
    cleanup_policy: tuple[str, ...] = option(
        "cleanup.policy",
        ("delete",),
        choices=("compact", "delete"),
        doc="delete: delete old segments by age and size. compact: keep the last value of each key. Both can be "
        "combined.",
    )
    unclean_leader_election_enable: bool = option(
        "unclean.leader.election.enable",
        False,
        doc="Whether a replica that is not in sync may become the leader if no other is available.",
    )
    min_insync_replicas: int = int32_option(
        "min.insync.replicas",
        1,
        at_least=1,
        doc="The number of in-sync replicas that acks=all requires.",
    )
    compression_type: str = option(
        "compression.type",
        "producer",
        choices=_COMPRESSIONS,
        doc="Compression of stored batches. `producer` keeps the producer's compression.",
    )
    compression_gzip_level: int = int32_option(
        "compression.gzip.level",
        -1,
        check=_gzip_level,
        doc="Compression level for compression.type=gzip.",
    )
    compression_lz4_level: int = option(
        "compression.lz4.level", 9, at_least=1, at_most=17, doc="Compression level for compression.type=lz4."
    )
    compression_zstd_level: int = option(
        "compression.zstd.level",
        3,
        at_least=-131_072,
        at_most=22,
        doc="Compression level for compression.type=zstd.",
    )
    preallocate: bool = option(
        "preallocate", False, acted_on=False, doc="Whether segment files are created at full size."
    )
    message_timestamp_type: str = option(
        "message.timestamp.type",
        "CreateTime",
        choices=("CreateTime", "LogAppendTime"),
        doc="Whether records keep the producer's timestamps (CreateTime) or get the broker's (LogAppendTime).",
    )
    message_timestamp_before_max_ms: int = option(
        "message.timestamp.before.max.ms",
        LONG_MAX,
        at_least=0,
        doc="Batches with records that are older than this are rejected.",
    )
    message_timestamp_after_max_ms: int = option(
        "message.timestamp.after.max.ms",
        MS_PER_HOUR,
        at_least=0,
        doc="Batches with records further in the future than this are rejected.",
    )
    leader_replication_throttled_replicas: tuple[str, ...] = option(
        "leader.replication.throttled.replicas",
        (),
        check=_throttled("leader.replication.throttled.replicas"),
        doc="Replicas whose replication is throttled at the leader.",
    )
    follower_replication_throttled_replicas: tuple[str, ...] = option(
        "follower.replication.throttled.replicas",
        (),
        check=_throttled("follower.replication.throttled.replicas"),
        doc="Replicas whose replication is throttled at the follower.",
    )
    remote_storage_enable: bool = option(
        "remote.storage.enable", False, doc="Whether closed segments are uploaded to remote storage."
    )
    local_retention_ms: int = option(
        "local.retention.ms",
        AS_TOTAL_RETENTION,
        at_least=-2,
        doc="The age at which local copies of remote segments are deleted; -2: retention.ms.",
    )
    local_retention_bytes: int = option(
        "local.retention.bytes",
        AS_TOTAL_RETENTION,
        at_least=-2,
        doc="The size at which local copies of remote segments are deleted; -2: retention.bytes.",
    )
    remote_log_copy_disable: bool = option(
        "remote.log.copy.disable", False, doc="Whether uploads are stopped. Remote records stay readable."
    )
    remote_log_delete_on_disable: bool = option(
        "remote.log.delete.on.disable",
        False,
        doc="Must be true to turn remote.storage.enable off, which deletes the remote records.",
    )
    remote_restore_id: str = option(
        RESTORE_ID,
        "",
        check=_topic_id,
        internal=True,
        doc="The id of the topic from which this topic was restored. Set by `moldau remote restore`.",
    )
    remote_restore_epoch: int = int32_option(
        RESTORE_EPOCH,
        0,
        at_least=0,
        # A restore derives the epoch from the current time. This limit is above all such epochs.
        at_most=2_100_000_000,
        internal=True,
        doc="The first leader epoch of a restored topic. It is higher than all epochs in the remote segments.",
    )
    remote_folder_id: str = option(
        FOLDER_ID, "", check=_topic_id, internal=True, doc="Replaces the topic id in the paths of remote objects."
    )
    mirror: str = option(MIRROR, "", internal=True, doc="The mirror that writes this topic. Clients can only read it.")
    forced_epoch: int = int32_option(
        FORCED_EPOCH,
        0,
        internal=True,
        doc="The first leader epoch after `moldau mirror promote --force`. Earlier transactions may be incomplete.",
    )
    view: str = option(VIEW_CONFIG, "", internal=True, doc="The columns and key of the SQL view in this topic.")
    origins: tuple[str, ...] = option(
        ORIGINS_CONFIG, (), internal=True, doc="The topics and fields from which this topic's records are derived."
    )
    durability: str = option(
        "moldau.durability",
        SYNCED,
        choices=(SYNCED, PAGE_CACHE),
        doc="synced: acks=all is acknowledged when the records are synced to the disk. page-cache: when they are "
        "written, as in Kafka.",
    )
    takes_dead_letters: bool = option(
        "errors.deadletterqueue.group.enable",
        False,
        doc="Whether share groups may write their dead letters to this topic.",
    )
    append_condition: str = option(
        "moldau.append.condition",
        "none",
        choices=("none", KEY_VERSION),
        doc="key-version: a record is accepted only if its header moldau.version follows the version of its key. The "
        "value is set when the topic is created and cannot be changed.",
    )
    append_keys_max: int = option(
        "moldau.append.keys.max",
        LONG_MAX,
        at_least=1,
        doc="The maximum number of keys in a partition with moldau.append.condition=key-version. By default there is "
        "no limit.",
    )

    @property
    def durable(self) -> bool:
        """Whether an append is committed only after it is synced."""
        return self.durability == SYNCED or self.flush_messages == 1

    @property
    def segment_size(self) -> int:
        return self.internal_segment_bytes or self.segment_bytes

    @property
    def compacted(self) -> bool:
        """Whether the topic is compacted. A tiered topic is never compacted, whatever its `cleanup.policy` is."""
        return "compact" in self.cleanup_policy and not self.remote_storage_enable

    @property
    def conditional(self) -> bool:
        """Whether appends are conditional on the version of their key."""
        return self.append_condition == KEY_VERSION

    @property
    def log_append_time(self) -> bool:
        """Whether the broker sets the timestamps."""
        return self.message_timestamp_type == "LogAppendTime"


@dataclass(frozen=True, slots=True, kw_only=True)
class DirectoryConfig:
    """The options of a log directory, independent of its topics."""

    sync_method: str = option(
        SYNC_METHOD,
        "auto",
        choices=METHODS,
        doc="How files are synced: fdatasync for each, or one syncfs for all. auto chooses by the number of files. "
        "syncfs is never used where it may not report lost pages: before Linux 5.8, and on file systems other than "
        "ext4, xfs and btrfs.",
    )
    sync_files_max: int = option(
        "moldau.log.sync.files.max",
        FILES_MAX,
        at_least=1,
        doc="With sync method auto, up to this many changed files are always synced one by one. Beyond that, syncfs "
        "is used; it also syncs other processes' files. See also moldau.log.sync.occasional.files.max.",
    )
    sync_occasional_files_max: int = option(
        "moldau.log.sync.occasional.files.max",
        2,
        at_least=1,
        doc="With sync method auto, up to this many changed files and directories are also synced one by one, as long "
        "as most syncs cover a single file. A rare syncfs can take long, because other data has piled up by then. "
        "Above 1, the metadata log is not counted. Use 1 if each sync is slow and nothing else writes to the file "
        "system.",
    )
    reserve_bytes: int = option(
        "moldau.log.reserve.bytes",
        16 * MIB,
        at_least=0,
        doc="The size of a file that reserves space on each log directory's disk (at most a sixteenth of it). It is "
        "removed when the disk is full, so that the broker can start and topics can be deleted. Records are rejected "
        "until the file fits again. 0 disables the reserve.",
    )
    inline_write_bytes: int = option(
        "moldau.log.inline.write.bytes",
        256 * KIB,
        at_least=0,
        doc="Writes up to this size are made on the event loop, larger ones on a thread.",
    )
    slow_sync_ms: int = option(
        "moldau.log.slow.sync.ms",
        50,
        at_least=0,
        doc="While a sync takes longer than this, writes are made on a thread, because the sync may block them.",
    )
    pending_bytes_max: int = option(
        "moldau.log.pending.bytes.max",
        64 * MIB,
        at_least=MIB,
        doc="The maximum number of bytes that wait to be written. Clients are slowed down at a quarter of this limit, "
        "and their batches are rejected above the limit.",
    )
    unsynced_bytes_max: int = option(
        "moldau.log.unsynced.bytes.max",
        16 * MIB,
        at_least=MIB,
        doc="In synced mode, writing pauses while this many bytes wait for a sync. This limits how much crash recovery"
        " has to scan.",
    )
    checkpoint_bytes: int = option(
        "moldau.log.checkpoint.bytes",
        64 * MIB,
        at_least=KIB,
        doc="Bytes written to a directory between two checkpoints. This limits how much crash recovery has to scan.",
    )
    scan_bytes_max: int = option(
        "moldau.log.scan.bytes.max",
        256 * MIB,
        at_least=MIB,
        doc="Writes wait for a checkpoint if crash recovery would have to scan more than this many bytes.",
    )
    checkpoint_batch_bytes: int = option(
        "moldau.log.checkpoint.batch.bytes",
        512,
        at_least=0,
        doc="Added to the size of each batch when the bytes between checkpoints are counted, because scanning takes "
        "time per batch too.",
    )
    recovery_checkpoint_bytes: int = option(
        "moldau.log.recovery.checkpoint.bytes",
        256 * MIB,
        at_least=KIB,
        doc="Bytes written between two recovery points. A recovery point is a checkpoint that survives a power loss.",
    )
    checkpoint_interval_ms: int = int32_option(
        "log.flush.offset.checkpoint.interval.ms",
        60_000,
        at_least=0,
        doc="The maximum time between two writes of the recovery points, start offsets and high watermarks.",
    )
    start_offset_checkpoint_interval_ms: int = int32_option(
        "log.flush.start.offset.checkpoint.interval.ms",
        60_000,
        at_least=0,
        acted_on=False,
        doc="Start offsets are written together with the recovery points: see log.flush.offset.checkpoint.interval.ms.",
    )
    retention_check_interval_ms: int = option(
        "log.retention.check.interval.ms",
        300_000,
        at_least=1,
        doc="How often retention checks for segments to delete.",
    )
    initial_task_delay_ms: int = option(
        "log.initial.task.delay.ms",
        30_000,
        at_least=0,
        internal=True,
        doc="How long after a start retention and compaction begin.",
    )
    recovery_threads: int = int32_option(
        "num.recovery.threads.per.data.dir",
        2,
        at_least=1,
        update=CLUSTER_WIDE,
        acted_on=False,
        doc="Threads for recovery and flushing. Moldau scans a limited number of bytes at startup instead.",
    )
    producer_id_expiration_ms: int = int32_option(
        "producer.id.expiration.ms",
        MS_PER_DAY,
        at_least=1,
        update=CLUSTER_WIDE,
        doc="The sequence numbers of a producer are forgotten after it has been inactive for this long.",
    )

"""DescribeLogDirs (API key 35): a broker's log directories and their replicas. Declarations only."""

from __future__ import annotations

from moldau.core.protocol.schema import (
    EXTENSION_TAGS_FROM,
    array,
    boolean,
    int8,
    int16,
    int32,
    int64,
    message,
    string,
    struct,
)

# The operations of tiered storage that can fail. REMOTE_UPLOAD includes deleting segments, and REMOTE_PURGE is the
# removal of a deleted topic's objects.
REMOTE_READ = 1
REMOTE_UPLOAD = 2
REMOTE_PURGE = 3


@struct
class DescribableLogDirTopic:
    topic: str = string(entity="topicName")
    partitions: list[int] = array(int32())


@message("request", 35, "1-5", flexible="2+")
class DescribeLogDirsRequest:
    """The partitions to describe; None means all."""

    topics: list[DescribableLogDirTopic] | None = array(DescribableLogDirTopic, nullable="0+")


@struct
class RemoteStorageError:
    """A Moldau extension that reports a tiered storage error. `kind` is one of the REMOTE_ constants."""

    kind: int = int8()
    error_message: str = string()


@struct
class DescribeLogDirsPartition:
    partition_index: int = int32()
    partition_size: int = int64()
    offset_lag: int = int64()
    is_future_key: bool = boolean()
    traffic: int = int64("2+", tag=EXTENSION_TAGS_FROM, ignorable=True)  # Moldau only: produced bytes per second
    # The next fields are Moldau extensions for tiered replicas. The remote size includes segments that also exist
    # locally, and is -1 until the broker has read the manifest.
    remote_size: int = int64("2+", tag=EXTENSION_TAGS_FROM + 1, ignorable=True, default=-1)
    local_start_offset: int = int64("2+", tag=EXTENSION_TAGS_FROM + 2, ignorable=True, default=-1)
    remote_errors: list[RemoteStorageError] = array(
        RemoteStorageError, "2+", tag=EXTENSION_TAGS_FROM + 3, ignorable=True
    )


@struct
class DescribeLogDirsTopic:
    name: str = string(entity="topicName")
    partitions: list[DescribeLogDirsPartition] = array(DescribeLogDirsPartition)


@struct
class DescribeLogDirsResult:
    error_code: int = int16()
    log_dir: str = string()
    topics: list[DescribeLogDirsTopic] = array(DescribeLogDirsTopic)
    total_bytes: int = int64("4+", ignorable=True, default=-1)
    usable_bytes: int = int64("4+", ignorable=True, default=-1)
    is_cordoned: bool = boolean("5+", ignorable=True)


@message("response", 35, "1-5", flexible="2+")
class DescribeLogDirsResponse:
    throttle_time_ms: int = int32()
    error_code: int = int16("3+", ignorable=True)
    results: list[DescribeLogDirsResult] = array(DescribeLogDirsResult)
    # Moldau only: the tiered storage errors that do not belong to a replica.
    remote_errors: list[RemoteStorageError] = array(RemoteStorageError, "2+", tag=EXTENSION_TAGS_FROM, ignorable=True)

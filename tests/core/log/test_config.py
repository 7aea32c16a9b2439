"""The option tables: Kafka 4.3's keys, defaults and ranges."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import parse, table
from moldau.core.log.config import PAGE_CACHE, DirectoryConfig, LogConfig

# Key, default and one value that is refused, as Apache Kafka 4.3.1's LogConfig has them.
KAFKA = {
    "segment.bytes": ("1073741824", "1048575"),
    "segment.ms": ("604800000", "0"),
    "segment.jitter.ms": ("0", "-1"),
    "segment.index.bytes": ("10485760", "3"),
    "flush.messages": ("9223372036854775807", "0"),
    "flush.ms": ("9223372036854775807", "-1"),
    "retention.bytes": ("-1", "x"),
    "retention.ms": ("604800000", "-2"),
    "max.message.bytes": ("1048588", "-1"),
    "index.interval.bytes": ("4096", "-1"),
    "delete.retention.ms": ("86400000", "-1"),
    "min.compaction.lag.ms": ("0", "-1"),
    "max.compaction.lag.ms": ("9223372036854775807", "0"),
    "file.delete.delay.ms": ("60000", "-1"),
    "min.cleanable.dirty.ratio": ("0.5", "1.1"),
    "cleanup.policy": ("delete", "archive"),
    "unclean.leader.election.enable": ("false", "maybe"),
    "min.insync.replicas": ("1", "0"),
    "compression.type": ("producer", "none"),
    "compression.gzip.level": ("-1", "0"),
    "compression.lz4.level": ("9", "18"),
    "compression.zstd.level": ("3", "23"),
    "preallocate": ("false", "1"),
    "message.timestamp.type": ("CreateTime", "Now"),
    "message.timestamp.before.max.ms": ("9223372036854775807", "-1"),
    "message.timestamp.after.max.ms": ("3600000", "-1"),
    "leader.replication.throttled.replicas": ("", "1"),
    "follower.replication.throttled.replicas": ("", "1:x"),
    "remote.storage.enable": ("false", "0"),
    "local.retention.ms": ("-2", "-3"),
    "local.retention.bytes": ("-2", "-3"),
    "remote.log.copy.disable": ("false", ""),
    "remote.log.delete.on.disable": ("false", ""),
}


def test_every_topic_config_of_kafka_is_known_with_its_default() -> None:
    rows = table(LogConfig)
    shown = {key for key, row in rows.items() if not row.internal and not key.startswith(("moldau.", "errors."))}
    assert shown == set(KAFKA)
    assert {key: rows[key].text(rows[key].default) for key in KAFKA} == {key: row[0] for key, row in KAFKA.items()}


@pytest.mark.parametrize(("key", "value"), [(key, row[1]) for key, row in KAFKA.items()])
def test_invalid_values_are_rejected_by_name(key: str, value: str) -> None:
    with pytest.raises(ConfigError, match=key):
        parse(LogConfig, {key: value})


def test_valid_values_are_parsed() -> None:
    config = parse(
        LogConfig,
        {
            "cleanup.policy": "compact,delete",
            "leader.replication.throttled.replicas": "0:1,1:2",
            "follower.replication.throttled.replicas": "*",
            "compression.gzip.level": "9",
            "moldau.durability": "page-cache",
        },
    )
    assert config.cleanup_policy == ("compact", "delete")
    assert config.durability == PAGE_CACHE


def test_durable_and_compacted_follow_from_the_settings() -> None:
    assert LogConfig().durable
    assert not LogConfig(durability=PAGE_CACHE).durable
    assert LogConfig(durability=PAGE_CACHE, flush_messages=1).durable
    assert not LogConfig().log_append_time
    assert not LogConfig().compacted
    assert LogConfig(cleanup_policy=("delete", "compact")).compacted


def test_tests_may_have_segments_below_the_smallest_size() -> None:
    assert LogConfig(segment_bytes=5 << 20).segment_size == 5 << 20
    assert parse(LogConfig, {"internal.segment.bytes": "1000"}).segment_size == 1000


@pytest.mark.parametrize(
    ("key", "value", "says"),
    [
        ("cleanup.policy", "delete,weird", "Invalid value weird for configuration cleanup.policy: String must be"),
        ("cleanup.policy", "delete,,compact", "Configuration 'cleanup.policy' values must not be empty."),
        ("segment.bytes", "99999999999", "Invalid value 99999999999 for configuration segment.bytes: Not a number of "),
        ("min.cleanable.dirty.ratio", "2", "Invalid value 2.0 for configuration min.cleanable.dirty.ratio: Value "),
        ("compression.type", "", "Invalid value  for configuration compression.type: String must be one of: "),
        (
            "leader.replication.throttled.replicas",
            "x",
            "Invalid value [x] for configuration leader.replication.throttled.replicas: "
            "leader.replication.throttled.replicas must be the literal '*' or a list of replicas in the following "
            "format: [partitionId]:[brokerId],[partitionId]:[brokerId],...",
        ),
    ],
)
def test_error_messages_have_the_wording_of_kafka(key: str, value: str, says: str) -> None:
    with pytest.raises(ConfigError) as caught:
        parse(LogConfig, {key: value})
    assert str(caught.value).startswith(says)


def test_directory_options_are_parsed_and_validated() -> None:
    config = parse(DirectoryConfig, {"moldau.log.sync.method": "syncfs", "producer.id.expiration.ms": "1"})
    assert (config.sync_method, config.producer_id_expiration_ms) == ("syncfs", 1)
    with pytest.raises(ConfigError):
        parse(DirectoryConfig, {"moldau.log.sync.method": "fsync"})

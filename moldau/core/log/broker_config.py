"""Broker-level defaults of topic configs (Kafka's config synonyms), and the log cleaner's options."""

from __future__ import annotations

import dataclasses
import sys
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import cache

from moldau.core.base.options import (
    CLUSTER_WIDE,
    INT_MAX,
    KIB,
    LONG_MAX,
    MIB,
    MS_PER_HOUR,
    Option,
    int32_option,
    option,
    table,
)
from moldau.core.log.config import LogConfig


def _same(text: str) -> str:
    return text


def _minutes(text: str) -> str:
    """Convert a setting from minutes to milliseconds. A negative value means "no limit" and is kept."""
    return str(int(text) * 60_000) if int(text) >= 0 else text


def _hours(text: str) -> str:
    """Convert a setting from hours to milliseconds. A negative value means "no limit" and is kept."""
    return str(int(text) * MS_PER_HOUR) if int(text) >= 0 else text


# The broker keys for each topic config, in order of precedence, with a converter to the topic config's unit. Negative
# numbers mean "no limit" in every unit.
TOPIC_CONFIG_SYNONYMS: dict[str, tuple[tuple[str, Callable[[str], str]], ...]] = {
    "segment.bytes": (("log.segment.bytes", _same),),
    "segment.ms": (("log.roll.ms", _same), ("log.roll.hours", _hours)),
    "segment.jitter.ms": (("log.roll.jitter.ms", _same), ("log.roll.jitter.hours", _hours)),
    "segment.index.bytes": (("log.index.size.max.bytes", _same),),
    "flush.messages": (("log.flush.interval.messages", _same),),
    "flush.ms": (("log.flush.interval.ms", _same), ("log.flush.scheduler.interval.ms", _same)),
    "retention.bytes": (("log.retention.bytes", _same),),
    "retention.ms": (
        ("log.retention.ms", _same),
        ("log.retention.minutes", _minutes),
        ("log.retention.hours", _hours),
    ),
    "max.message.bytes": (("message.max.bytes", _same),),
    "index.interval.bytes": (("log.index.interval.bytes", _same),),
    "delete.retention.ms": (("log.cleaner.delete.retention.ms", _same),),
    "min.compaction.lag.ms": (("log.cleaner.min.compaction.lag.ms", _same),),
    "max.compaction.lag.ms": (("log.cleaner.max.compaction.lag.ms", _same),),
    "file.delete.delay.ms": (("log.segment.delete.delay.ms", _same),),
    "min.cleanable.dirty.ratio": (("log.cleaner.min.cleanable.ratio", _same),),
    "cleanup.policy": (("log.cleanup.policy", _same),),
    "unclean.leader.election.enable": (("unclean.leader.election.enable", _same),),
    "min.insync.replicas": (("min.insync.replicas", _same),),
    "compression.type": (("compression.type", _same),),
    "compression.gzip.level": (("compression.gzip.level", _same),),
    "compression.lz4.level": (("compression.lz4.level", _same),),
    "compression.zstd.level": (("compression.zstd.level", _same),),
    "preallocate": (("log.preallocate", _same),),
    "message.timestamp.type": (("log.message.timestamp.type", _same),),
    "message.timestamp.before.max.ms": (("log.message.timestamp.before.max.ms", _same),),
    "message.timestamp.after.max.ms": (("log.message.timestamp.after.max.ms", _same),),
    "local.retention.ms": (("log.local.retention.ms", _same),),
    "local.retention.bytes": (("log.local.retention.bytes", _same),),
    "moldau.durability": (("moldau.durability", _same),),
}


def topic_defaults(settings: Mapping[str, str]) -> dict[str, str]:
    """Translate broker settings into topic config defaults."""
    defaults: dict[str, str] = {}
    for key, names in TOPIC_CONFIG_SYNONYMS.items():
        for broker_key, to_topic in names:
            if broker_key in settings:
                defaults[key] = to_topic(settings[broker_key])
                break
    return defaults


# Broker keys whose unit or default differs from the topic config's.
_BROKER_ONLY_OPTIONS = (
    Option(
        "log.retention.hours",
        "",
        int,
        168,
        "Retention time in hours; log.retention.ms and log.retention.minutes take precedence.",
        at_most=INT_MAX,
    ),
    Option(
        "log.retention.minutes",
        "",
        int,
        168 * 60,
        "Retention time in minutes; log.retention.ms takes precedence.",
        at_most=INT_MAX,
        nullable=True,
    ),
    Option(
        "log.roll.hours",
        "",
        int,
        168,
        "Age in hours at which a segment is rolled; log.roll.ms takes precedence.",
        at_least=1,
        at_most=INT_MAX,
    ),
    Option(
        "log.roll.jitter.hours",
        "",
        int,
        0,
        "Maximum jitter subtracted from the roll time, in hours; log.roll.jitter.ms takes precedence.",
        at_least=0,
        at_most=INT_MAX,
    ),
    Option(
        "log.flush.scheduler.interval.ms",
        "",
        int,
        LONG_MAX,
        "The age at which records are synced if log.flush.interval.ms is not set.",
    ),
)


@cache
def topic_default_options() -> Mapping[str, Option]:
    """Return the broker options that set the defaults of topic configs, by broker key."""
    topic_rows = table(LogConfig)
    rows: dict[str, Option] = {row.key: row for row in _BROKER_ONLY_OPTIONS}
    for topic_key, ((broker_key, _), *others) in TOPIC_CONFIG_SYNONYMS.items():
        row = topic_rows[topic_key]
        rows[broker_key] = dataclasses.replace(
            row, key=broker_key, field="", update=CLUSTER_WIDE, nullable=bool(others)
        )
    return rows


@dataclass(frozen=True, slots=True, kw_only=True)
class CleanerConfig:
    """Broker-wide options of the log cleaner, with Kafka's names and defaults."""

    enable: bool = option("log.cleaner.enable", True, doc="Whether topics with cleanup.policy=compact are compacted.")
    threads: int = int32_option(
        "log.cleaner.threads",
        1,
        at_least=0,
        update=CLUSTER_WIDE,
        doc="0 disables compaction. With any other value one process compacts one log at a time.",
    )
    io_max_bytes_per_second: float = option(
        "log.cleaner.io.max.bytes.per.second",
        sys.float_info.max,
        update=CLUSTER_WIDE,
        doc="Maximum number of bytes that compaction reads and writes per second.",
    )
    dedupe_buffer_size: int = option(
        "log.cleaner.dedupe.buffer.size",
        128 * MIB,
        update=CLUSTER_WIDE,
        doc="Memory for the map from keys to offsets in bytes, 24 bytes per key. At most 192 MiB are used.",
    )
    io_buffer_size: int = int32_option(
        "log.cleaner.io.buffer.size",
        512 * KIB,
        at_least=0,
        update=CLUSTER_WIDE,
        doc="Size of the reads and writes of compaction in bytes.",
    )
    dedupe_buffer_load_factor: float = option(
        "log.cleaner.io.buffer.load.factor",
        0.9,
        update=CLUSTER_WIDE,
        doc="The maximum load of the map from keys to offsets.",
    )
    backoff_ms: int = option(
        "log.cleaner.backoff.ms",
        15_000,
        at_least=0,
        update=CLUSTER_WIDE,
        doc="How long compaction waits when there was nothing to compact.",
    )

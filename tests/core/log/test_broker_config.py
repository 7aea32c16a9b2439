"""What a broker may set for its topics, by its own names."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.base.options import CLUSTER_WIDE, READ_ONLY, parse, table
from moldau.core.log.broker_config import TOPIC_CONFIG_SYNONYMS, CleanerConfig, topic_default_options, topic_defaults
from moldau.core.log.config import LogConfig


def test_broker_settings_map_to_topic_defaults() -> None:
    unnamed = {"remote.storage.enable", "remote.log.copy.disable", "remote.log.delete.on.disable"}
    unnamed |= {
        "internal.segment.bytes",
        "leader.replication.throttled.replicas",
        "follower.replication.throttled.replicas",
    }
    unnamed |= {"errors.deadletterqueue.group.enable"}
    unnamed |= {"moldau.append.condition", "moldau.append.keys.max"}  # what a topic is made for, no default
    unnamed |= {"moldau.remote.restore.topic.id", "moldau.remote.restore.leader.epoch"}
    unnamed |= {"moldau.mirror", "moldau.mirror.forced.epoch", "moldau.remote.folder.id", "moldau.view"}
    unnamed.add("moldau.origins")
    assert set(table(LogConfig)) - set(TOPIC_CONFIG_SYNONYMS) == unnamed
    assert [key for key, _ in TOPIC_CONFIG_SYNONYMS["retention.ms"]] == [
        "log.retention.ms",
        "log.retention.minutes",
        "log.retention.hours",
    ]
    convert = dict(TOPIC_CONFIG_SYNONYMS["retention.ms"])
    assert convert["log.retention.hours"]("2") == "7200000"
    assert convert["log.retention.minutes"]("2") == "120000"
    assert convert["log.retention.hours"]("-1") == "-1"
    assert convert["log.retention.ms"]("5") == "5"


def test_the_first_name_that_is_given_counts() -> None:
    assert topic_defaults({"log.retention.hours": "2", "log.retention.minutes": "1"}) == {"retention.ms": "60000"}
    assert topic_defaults({"message.max.bytes": "5", "num.partitions": "3"}) == {"max.message.bytes": "5"}


def test_rows_have_the_types_and_defaults_of_their_units() -> None:
    rows = topic_default_options()
    kinds = {key: (row.kind, row.text(row.default), row.nullable, row.update) for key, row in rows.items()}
    assert kinds["log.retention.ms"] == ("LONG", "604800000", True, CLUSTER_WIDE)
    assert kinds["log.retention.hours"] == ("INT", "168", False, READ_ONLY)
    assert kinds["log.roll.hours"] == ("INT", "168", False, READ_ONLY)
    assert kinds["log.segment.bytes"] == ("INT", "1073741824", False, CLUSTER_WIDE)
    assert (
        {row.key for row in rows.values()}
        == set(rows)
        == {key for names in TOPIC_CONFIG_SYNONYMS.values() for key, _ in names}
    )


def test_the_cleaner_has_kafkas_defaults() -> None:
    rows = table(CleanerConfig)
    assert {key: row.text(row.default) for key, row in rows.items()} == {
        "log.cleaner.enable": "true",
        "log.cleaner.threads": "1",
        "log.cleaner.io.max.bytes.per.second": "1.7976931348623157E308",
        "log.cleaner.dedupe.buffer.size": "134217728",
        "log.cleaner.io.buffer.size": "524288",
        "log.cleaner.io.buffer.load.factor": "0.9",
        "log.cleaner.backoff.ms": "15000",
    }
    assert parse(CleanerConfig, {"log.cleaner.threads": "2"}).threads == 2
    with pytest.raises(ConfigError, match="at least 0"):
        parse(CleanerConfig, {"log.cleaner.threads": "-1"})

"""Configs of topics that change while the topic is in use: what they do from then on, and where they come from."""

from __future__ import annotations

from typing import Any

from moldau.core.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from moldau.core.protocol.messages.incremental_alter_configs import (
    AlterableConfig,
    AlterConfigsResource,
    IncrementalAlterConfigsRequest,
    IncrementalAlterConfigsResponse,
)
from tests.conformance.asking import Ask, Topic, part, scenario
from tests.conformance.forge import Item, batch, one, several

TOPIC = 2
SET = 0
DELETE = 1


def configs(ask: Ask, topic: Topic, *keys: str, **more: bool) -> Any:
    asked = DescribeConfigsResource(TOPIC, topic.name, list(keys) or None)
    return ask.call(DescribeConfigsRequest([asked], **more), DescribeConfigsResponse, 4)


def change(ask: Ask, topic: Topic, key: str, value: str | None) -> None:
    """Set (or delete: None) one config, noted, and wait until the broker acts on it.

    Apache Kafka answers before it knows, and shows a config before its logs have it. It takes changes in their order:
    when a topic made after this one is led, the logs have it too.
    """
    entry = AlterableConfig(key, DELETE if value is None else SET, value)
    request = IncrementalAlterConfigsRequest([AlterConfigsResource(TOPIC, topic.name, [entry])])
    ask.call(request, IncrementalAlterConfigsResponse, 1)
    asked = DescribeConfigsRequest([DescribeConfigsResource(TOPIC, topic.name, [key])])

    def known() -> bool:
        (told,) = ask.quiet(asked, DescribeConfigsResponse, 4).results
        return any((each.value == value) or (value is None and each.config_source != 1) for each in told.configs)

    ask.until(f"{key} is {value}", known)
    ask.topic(suffix=f"after-{len(ask.transcript)}")


@scenario
def effect_of_everything_shown(ask: Ask) -> None:
    """Every config of a topic is there with value, source and type."""
    configs(ask, ask.topic())


@scenario
def effect_of_what_creation_set(ask: Ask) -> None:
    """What CreateTopics was given is the topic's own; the rest comes from the broker."""
    topic = ask.topic(retention_ms="5000000", cleanup_policy="compact")
    configs(ask, topic, "retention.ms", "cleanup.policy", "segment.bytes", include_synonyms=True)


@scenario
def effect_of_a_smaller_limit(ask: Ask) -> None:
    """max.message.bytes counts for the next batch."""
    topic = ask.topic()
    records = one(ask.now, b"x" * 2000)
    ask.produce(topic, records)
    change(ask, topic, "max.message.bytes", "1000")
    ask.produce(topic, one(ask.now))
    ask.produce(topic, records)
    change(ask, topic, "max.message.bytes", None)
    ask.produce(topic, records)


@scenario
def effect_of_append_time(ask: Ask) -> None:
    """message.timestamp.type counts for the next batch."""
    topic = ask.topic()
    ask.produce(topic, one(ask.now))
    change(ask, topic, "message.timestamp.type", "LogAppendTime")
    ask.produce(topic, one(ask.now))
    ask.fetch(topic)


@scenario
def effect_of_compaction(ask: Ask) -> None:
    """cleanup.policy counts for the next batch: a record without a key is refused."""
    topic = ask.topic()
    ask.produce(topic, one(ask.now))
    change(ask, topic, "cleanup.policy", "compact")
    ask.produce(topic, one(ask.now))
    ask.produce(topic, batch([Item(b"v", b"k")], ask.now))


@scenario
def effect_of_time_limits(ask: Ask) -> None:
    """message.timestamp.before.max.ms counts for the next batch."""
    topic = ask.topic()
    ask.produce(topic, one(ask.now))
    change(ask, topic, "message.timestamp.before.max.ms", "1000")
    ask.produce(topic, one(ask.now))


@scenario
def effect_of_smaller_segments(ask: Ask) -> None:
    """segment.bytes counts for the next batch: a larger one is refused."""
    topic = ask.topic(max_message_bytes=str(4 << 20))
    records = one(ask.now, b"x" * (1 << 20))
    ask.produce(topic, records)
    change(ask, topic, "segment.bytes", str(1 << 20))
    ask.produce(topic, records)


@scenario
def effect_of_min_insync(ask: Ask) -> None:
    """min.insync.replicas above the replicas there are changes nothing."""
    topic = ask.topic()
    change(ask, topic, "min.insync.replicas", "3")
    ask.produce(topic, one(ask.now))


@scenario
def effect_of_unpacking(ask: Ask) -> None:
    """compression.type=uncompressed stores what came packed as it is without its codec."""
    topic = ask.topic()
    change(ask, topic, "compression.type", "uncompressed")
    for codec in range(5):
        ask.produce(topic, several(4, ask.now, attributes=codec))
    ask.fetch(topic)


@scenario
def effect_of_packing_as_the_producer(ask: Ask) -> None:
    """compression.type=producer, the default, stores as it came; the topic's own codec does too."""
    topic = ask.topic(compression_type="gzip")
    ask.produce(topic, several(4, ask.now, attributes=1))
    ask.fetch(topic)
    change(ask, topic, "compression.type", "producer")
    ask.produce(topic, several(4, ask.now, attributes=2))
    ask.fetch(topic, part(0, 4))


@scenario
def effect_of_packing_in_the_topics_codec(ask: Ask) -> None:
    """Another codec than the topic's is replaced: attributes say so, offsets and times stay."""
    for codec in ("gzip", "snappy", "lz4", "zstd"):
        topic = ask.topic(1, codec, compression_type=codec)
        ask.produce(topic, several(4, ask.now))
        ask.offsets(topic, (0, ask.now + 2))
        ask.offsets(topic, (0, -3))


@scenario
def effect_survives_a_second_change(ask: Ask) -> None:
    """Changes of one key do not touch what another change set."""
    topic = ask.topic()
    change(ask, topic, "retention.ms", "5000000")
    change(ask, topic, "segment.bytes", "2000000")
    change(ask, topic, "retention.ms", "6000000")
    configs(ask, topic, "retention.ms", "segment.bytes")


@scenario
def effect_ends_with_the_topic(ask: Ask) -> None:
    """A topic made again under the same name begins with defaults."""
    topic = ask.topic(retention_ms="5000000")
    ask.delete(topic)
    again = ask.topic()
    configs(ask, again, "retention.ms")

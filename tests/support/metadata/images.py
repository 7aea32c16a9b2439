"""Cluster images for tests, made the only way images are made: by replaying records."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from moldau.core.metadata.brokers import broker_records, broker_state
from moldau.core.metadata.brokers.broker_records import LocalRegistration
from moldau.core.metadata.decision import MetadataRecord
from moldau.core.metadata.features import SUPPORTED
from moldau.core.metadata.image.metadata_image import EndpointImage, MetadataImage
from moldau.core.metadata.loader import MetadataLoader
from moldau.core.metadata.partitions.partition_change import TopicConfigLookup
from moldau.core.metadata.topics import topic_creation
from moldau.core.metadata.topics.topic_creation import NewTopic, TopicCreationResults, TopicDefaults

DIRECTORY = bytes(range(16))
EMPTY = MetadataImage(cluster_id="AAAAAAAAQACAAAAAAAAAAQ")


class Random:
    """Random bytes that are not: every call gives other ones, the same in every run."""

    def __init__(self) -> None:
        self._calls = 0

    def __call__(self, size: int) -> bytes:
        self._calls += 1
        return self._calls.to_bytes(size, "big")


def replayed(image: MetadataImage, records: Sequence[MetadataRecord]) -> MetadataImage:
    """The image after a batch of these records."""
    loader = MetadataLoader(image)
    loader.replay(records, image.offset + max(1, len(records)), 1, 1000)
    return loader.image()


def registration(broker_id: int = 1, directories: tuple[bytes, ...] = (DIRECTORY,)) -> LocalRegistration:
    """A broker on localhost."""
    endpoint = EndpointImage("PLAINTEXT", "localhost", 9092, 0)
    return LocalRegistration(broker_id, bytes([broker_id] * 16), (endpoint,), SUPPORTED, directories)


def with_brokers(ids: Iterable[int] = (1,), image: MetadataImage = EMPTY) -> MetadataImage:
    """An image with live brokers."""
    for broker_id in ids:
        image = replayed(image, broker_records.decide_registration(registration(broker_id), image.offset + 1).records)
    return image


def created(
    image: MetadataImage, *topics: NewTopic, defaults: TopicDefaults | None = None, random: Random | None = None
) -> tuple[MetadataImage, TopicCreationResults]:
    """The image with these topics, and what CreateTopics answered."""
    random = random or Random()
    random._calls = max(random._calls, 1000 + image.offset)
    decision = topic_creation.decide_creation(image, topics, defaults or TopicDefaults(), random)
    return replayed(image, decision.records), decision.answer


def with_topics(*topics: NewTopic, image: MetadataImage | None = None) -> MetadataImage:
    """An image with these topics on broker 1."""
    return created(image or with_brokers(), *topics)[0]


def transition_records(
    image: MetadataImage, broker_id: int, state: broker_state.BrokerControlState, settings: TopicConfigLookup
) -> Iterator[MetadataRecord]:
    """All records of a transition, decided over one image."""
    first, partitions, last = broker_state.transition(image.brokers[broker_id], state, settings)
    yield from first
    yield from partitions(image)
    yield from last

"""A broker does not take a topic that Apache Kafka has tiered for one of its own."""

from __future__ import annotations

import pytest

from moldau.core.metadata.features import METADATA_VERSION
from moldau.core.metadata.image.metadata_image import BrokerImage, FeatureRange, MetadataImage, ResourceType
from moldau.core.server.node.kafka_tiering import kafka_tiering_problem


@pytest.mark.parametrize("has_kafka", [False, True])
@pytest.mark.parametrize("is_tiered", [False, True])
def test_tiered_topics_beside_kafkas_brokers_stop_a_join(has_kafka: bool, is_tiered: bool) -> None:
    other = BrokerImage(id=2, epoch=0, features={METADATA_VERSION: FeatureRange(7 if has_kafka else 30, 30)})
    configs = {(int(ResourceType.TOPIC), "logs"): {"remote.storage.enable": str(is_tiered).lower()}}
    problem = kafka_tiering_problem(MetadataImage(brokers={1: BrokerImage(id=1, epoch=0), 2: other}, configs=configs))
    assert ("tiered topics (logs)" in (problem or "")) == (has_kafka and is_tiered)

"""Eligible replicas and `min.insync.replicas`: the cluster has one, and who was eligible by another is so no more."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode
from moldau.core.metadata.configs.config_alteration import AlterConfigOp, ConfigAlteration, ConfigChange
from moldau.core.metadata.features import ELIGIBLE_REPLICAS_VERSION, FeatureUpdate, UpgradeType
from moldau.core.metadata.image.metadata_image import ResourceType
from moldau.core.metadata.partitions import eligible_leader_replicas
from moldau.core.metadata.partitions.eligible_leader_replicas import MIN_ISR_CONFIG
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.protocol.stored.metadata import ConfigRecord, FeatureLevelRecord, PartitionChangeRecord
from tests.support.metadata.handler_context import answer, started
from tests.support.metadata.manual_log import Node

BROKER = ResourceType.BROKER
TOPIC = ResourceType.TOPIC


def keeping_none() -> Node:
    """A cluster as older releases made them."""
    node = started()
    downgrade = FeatureUpdate(ELIGIBLE_REPLICAS_VERSION, 0, UpgradeType.SAFE_DOWNGRADE)
    assert answer(node, node.controller.update_features([downgrade])) is True
    assert altered(node, BROKER, "", None) == 0
    return node


def keeping() -> Node:
    """A cluster that keeps eligible replicas since it was told to; topic t has one."""
    node = keeping_none()
    answer(node, node.controller.create_topics([NewTopic("t")]))
    own = ConfigRecord(resource_type=BROKER, resource_name="7", name=MIN_ISR_CONFIG, value="3")
    assert node.controller.writer.append([own]) is None
    assert answer(node, node.controller.update_features([FeatureUpdate(ELIGIBLE_REPLICAS_VERSION, 1)])) is True
    topic = node.controller.latest.topics_by_name["t"].id
    change = PartitionChangeRecord(partition_id=0, topic_id=topic, eligible_leader_replicas=[5])
    assert node.controller.writer.append([change]) is None
    return node


def altered(node: Node, kind: int, name: str, value: str | None) -> int:
    change = ConfigChange(MIN_ISR_CONFIG, AlterConfigOp.DELETE if value is None else AlterConfigOp.SET, value)
    (outcome,) = answer(node, node.controller.alter_configs([ConfigAlteration(kind, name, [change])], {}))
    return 0 if outcome is None else outcome.code


def test_a_new_cluster_has_a_minimum() -> None:
    assert started().controller.latest.config(BROKER, "") == {MIN_ISR_CONFIG: "1"}
    without = [FeatureLevelRecord(name=ELIGIBLE_REPLICAS_VERSION, feature_level=0)]
    assert eligible_leader_replicas.bootstrap_with_min_isr(without, 2) == without


def test_a_cluster_minimum_that_overrides_the_brokers_is_reported() -> None:
    image = started().controller.latest
    assert [eligible_leader_replicas.overriding_min_isr(image, given) for given in (None, "1", "2")] == [
        None,
        None,
        "1",
    ]
    assert eligible_leader_replicas.overriding_min_isr(keeping_none().controller.latest, "2") is None


def test_the_feature_gives_the_cluster_one_minimum() -> None:
    node = keeping()
    assert node.controller.latest.config(BROKER, "") == {MIN_ISR_CONFIG: "1"}
    assert node.controller.latest.config(BROKER, "7") == {}


def test_changing_min_isr_clears_the_eligible_replicas() -> None:
    for kind, name in ((TOPIC, "t"), (BROKER, "")):
        node = keeping()
        assert node.controller.latest.topics_by_name["t"].partitions[0].eligible == (5,)
        assert altered(node, kind, name, "2") == 0
        assert node.controller.latest.topics_by_name["t"].partitions[0].eligible == ()


def test_eligible_replicas_are_kept_if_no_replica_is_in_sync() -> None:
    """All in-sync replicas are down, and the operator lowers the minimum: they have every record that there is."""
    for kind, name in ((TOPIC, "t"), (BROKER, "")):
        node = keeping()
        answer(node, node.controller.create_topics([NewTopic("other")]))
        for topic in node.controller.latest.topics_by_name.values():
            down = PartitionChangeRecord(
                partition_id=0, topic_id=topic.id, isr=[], leader=-1, eligible_leader_replicas=[1], last_known_elr=[1]
            )
            assert node.controller.writer.append([down]) is None
        assert altered(node, kind, name, "2") == 0
        for topic in node.controller.latest.topics_by_name.values():
            assert (topic.partitions[0].eligible, topic.partitions[0].last_known_eligible) == ((1,), (1,))


def test_no_broker_has_a_minimum_of_its_own() -> None:
    node = keeping()
    assert altered(node, BROKER, "1", "2") == ErrorCode.INVALID_CONFIG
    assert altered(node, BROKER, "", None) == ErrorCode.INVALID_CONFIG
    assert altered(keeping_none(), BROKER, "1", "2") == 0

"""Settings of ours outlive a snapshot of Apache Kafka's, which lacks the settings of topics that it does not know."""

from __future__ import annotations

from collections.abc import Mapping

from moldau.core.base.ids import uuid_text
from moldau.core.metadata.configs import shadow_topic_configs
from moldau.core.metadata.configs.config_alteration import AlterConfigOp, ConfigAlteration, ConfigChange
from moldau.core.metadata.configs.config_records import CONDITION
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.metadata.loader import dump
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.metadata.topics.topic_records import TopicToDelete
from moldau.core.protocol.stored.metadata import ConfigRecord, RemoveTopicRecord
from tests.core.metadata.controller.test_quorum_controller import committed, started
from tests.support.metadata.images import EMPTY, replayed, with_topics

TOPIC = ResourceType.TOPIC
DURABILITY = "moldau.durability"
SETTINGS = {CONDITION: "key-version", DURABILITY: "page-cache", "retention.ms": "-1"}
EVENTS = NewTopic("events", configs=list(SETTINGS.items()))


def by_kafka(image: MetadataImage) -> MetadataImage:
    """What a node has that begins with Apache Kafka's snapshot of an image."""
    known = [
        each
        for each in dump(image)
        if not (isinstance(each, ConfigRecord) and each.resource_type == TOPIC and each.name.startswith("moldau."))
    ]
    return replayed(EMPTY, known)


def settings(image: MetadataImage) -> Mapping[str, str]:
    return by_kafka(image).config(TOPIC, "events")


def test_shadow_configs_follow_creation_changes_and_removal() -> None:
    node = started()
    controller = node.controller
    committed(node, controller.create_topics([EVENTS]))
    assert settings(controller.image) == settings(by_kafka(controller.image)) == SETTINGS
    assert by_kafka(controller.image).configs == controller.image.configs
    committed(
        node,
        controller.alter_configs(
            [ConfigAlteration(TOPIC, "events", [ConfigChange(DURABILITY, AlterConfigOp.SET, "synced")])], {}
        ),
    )
    assert settings(controller.image) == SETTINGS | {DURABILITY: "synced"}
    committed(
        node,
        controller.alter_configs(
            [ConfigAlteration(TOPIC, "events", [ConfigChange(DURABILITY, AlterConfigOp.DELETE, None)])], {}
        ),
    )
    assert DURABILITY not in settings(controller.image)
    assert shadow_topic_configs.repair_records(controller.image) == []


def test_a_stored_shadow_record_is_read_as_a_topic_config() -> None:
    image = with_topics(NewTopic("events"))
    name = f"{uuid_text(image.topics_by_name['events'].id)}.moldau.durability"
    stored = ConfigRecord(resource_type=4, resource_name="-1", name=name, value="page-cache")
    assert replayed(image, [stored]).config(TOPIC, "events") == {DURABILITY: "page-cache"}


def test_copies_go_with_their_topic() -> None:
    node = started()
    committed(node, node.controller.create_topics([EVENTS]))
    committed(node, node.controller.delete_topics([TopicToDelete("events")]))
    assert not [key for key in node.controller.image.kept if key[0] == shadow_topic_configs.KIND]


def test_a_topic_does_not_inherit_from_one_that_apache_kafka_deleted() -> None:
    image = with_topics(EVENTS)
    image = replayed(image, shadow_topic_configs.repair_records(image))
    image = replayed(image, [RemoveTopicRecord(topic_id=image.topics_by_name["events"].id)])
    image = by_kafka(with_topics(NewTopic("events"), image=image))
    assert image.config(TOPIC, "events") == {}
    assert [each.value for each in shadow_topic_configs.repair_records(image)] == [None, None]


def test_a_new_controller_copies_what_an_earlier_release_did_not() -> None:
    node = started()
    writer = node.controller.writer
    writer.follow(2, 5)
    writer.image = writer.latest = with_topics(EVENTS, image=writer.image)
    assert CONDITION not in settings(writer.latest)
    writer.lead(3)
    assert settings(writer.latest) == SETTINGS

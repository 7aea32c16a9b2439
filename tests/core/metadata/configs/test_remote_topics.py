"""Which topics may be tiered, and when their folders are noted for deletion."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.ids import uuid_text
from moldau.core.log.config import FOLDER_ID, RESTORE_EPOCH, RESTORE_ID, LogConfig
from moldau.core.metadata.brokers.broker_records import decide_registration
from moldau.core.metadata.configs.config_alteration import (
    AlterConfigOp,
    ConfigAlteration,
    ConfigChange,
    decide_alterations,
)
from moldau.core.metadata.configs.remote_topics import (
    DELAYED,
    DELETIONS,
    ENABLE,
    broker_problem,
    creation_problem,
    remote_record,
)
from moldau.core.metadata.features import METADATA_VERSION, REMOTE_STORAGE, SUPPORTED, FeatureRange
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.metadata.partitions.new_history import first_epoch
from moldau.core.metadata.topics.deleted_topics import deleted_topics, purge_records
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.metadata.topics.topic_records import TopicToDelete, decide_deletion
from moldau.core.protocol.stored.metadata import RemoveTopicRecord
from tests.support.metadata.images import EMPTY, created, registration, replayed, with_topics

TIERED = {ENABLE: "true"}
TURN_OFF = {ENABLE: "false", "remote.log.delete.on.disable": "true"}
ORIGINAL = "A" * 21 + "Q"
ENABLED = SUPPORTED | REMOTE_STORAGE
APACHE_KAFKA = SUPPORTED | {METADATA_VERSION: FeatureRange(7, 30)}


def cluster(*features: Mapping[str, FeatureRange]) -> MetadataImage:
    image = EMPTY
    for id, own in enumerate(features, 1):
        image = replayed(image, decide_registration(registration(id)._replace(features=own), image.offset + 1).records)
    return image


CLUSTER = cluster(ENABLED)


def with_topic(settings: dict[str, str], image: MetadataImage = CLUSTER) -> MetadataImage:
    return with_topics(NewTopic("t", 1, 1, configs=list(settings.items())), image=image)


def deleted(image: MetadataImage) -> MetadataImage:
    return replayed(image, [RemoveTopicRecord(topic_id=image.topics_by_name["t"].id)])


def altered(image: MetadataImage, settings: dict[str, str]) -> tuple[MetadataImage, str]:
    """The next image, and the message of the rejection if there is one."""
    changes = [ConfigChange(key, AlterConfigOp.SET, value) for key, value in settings.items()]
    decision = decide_alterations(image, [ConfigAlteration(ResourceType.TOPIC, "t", changes)], {})
    return replayed(image, decision.records), message(decision.answer[0])


def creation(image: MetadataImage, settings: dict[str, str]) -> str:
    _, results = created(image, NewTopic("t", 1, 1, configs=list(settings.items())))
    return message(results["t"])


def message(result: object) -> str:
    if not isinstance(result, Refusal):
        return ""
    assert result.code is ErrorCode.INVALID_CONFIG
    return str(result.message)


@pytest.mark.parametrize(
    ("image", "settings", "problem"),
    [
        (cluster(SUPPORTED), {}, "Tiered Storage functionality is disabled in the broker"),
        (cluster(ENABLED, SUPPORTED), {}, "restart broker 2 with this setting"),
        (cluster(ENABLED, SUPPORTED, APACHE_KAFKA), {}, "broker 3 runs Apache Kafka"),
        (CLUSTER, {"cleanup.policy": "delete,compact"}, "A compacted topic cannot be tiered"),
        (CLUSTER, {"retention.ms": "5", "local.retention.ms": "6"}, "must not exceed retention.ms=5"),
        (CLUSTER, {"retention.bytes": "5", "local.retention.bytes": "-1"}, "must not exceed retention.bytes=5"),
        (CLUSTER, {"remote.log.copy.disable": "true", "local.retention.ms": "6"}, "set local.retention.ms to -2"),
    ],
)
def test_tiering_is_rejected_for_a_new_and_for_an_existing_topic(
    image: MetadataImage, settings: dict[str, str], problem: str
) -> None:
    assert problem in creation(image, TIERED | settings)
    assert problem in altered(with_topic(settings, image), TIERED)[1]


@pytest.mark.parametrize(
    "settings",
    [
        {"retention.ms": "5", "local.retention.ms": "5", "remote.log.copy.disable": "true"},
        {"retention.ms": "-1", "local.retention.ms": "-1", "local.retention.bytes": "9"},
        {RESTORE_ID: ORIGINAL, RESTORE_EPOCH: "4"},
    ],
)
def test_settings_at_the_limits_are_accepted(settings: dict[str, str]) -> None:
    assert creation(CLUSTER, TIERED | settings) == ""


def test_internal_topics_and_those_that_are_compacted_by_default_are_rejected() -> None:
    assert "internal topic" in str(creation_problem(CLUSTER, "__transaction_state", TIERED, None))
    assert "compacted" in str(creation_problem(CLUSTER, "t", TIERED, LogConfig(cleanup_policy=("compact",))))


@pytest.mark.parametrize("setting", [{RESTORE_ID: ORIGINAL}, {RESTORE_EPOCH: "4"}])
def test_the_settings_of_a_restore_need_tiering_and_cannot_be_added_later(setting: dict[str, str]) -> None:
    assert f"needs {ENABLE}=true" in creation(CLUSTER, setting)
    assert "cannot be changed" in altered(with_topic(TIERED), setting)[1]


def test_replacing_all_configs_keeps_those_of_a_restore() -> None:
    image = with_topic(TIERED | {RESTORE_ID: ORIGINAL, "retention.ms": "5"})
    whole = ConfigAlteration(ResourceType.TOPIC, "t", [ConfigChange(ENABLE, AlterConfigOp.SET, "true")], whole=True)
    after = replayed(image, decide_alterations(image, [whole], {}).records)
    assert after.config(ResourceType.TOPIC, "t") == TIERED | {RESTORE_ID: ORIGINAL}


def test_turning_tiering_off_needs_consent_and_turning_it_on_again_waits_for_the_purge() -> None:
    image = with_topic(TIERED)
    assert "loses its remote records" in altered(image, {ENABLE: "false"})[1]
    after, _ = altered(image, TURN_OFF)
    assert list(after.config(*DELETIONS)) == [f"t/{uuid_text(image.topics_by_name['t'].id)}"]
    assert "still being deleted" in altered(after, TIERED)[1]


def test_deleting_a_restored_topic_dooms_the_folder_of_the_original() -> None:
    settings = TIERED | {RESTORE_ID: ORIGINAL}
    image = deleted(with_topic(settings))
    assert list(image.config(*DELETIONS)) == [f"t/{ORIGINAL}"]
    assert "That topic was deleted" in creation(image, settings)
    assert "moldau.remote" not in creation(image, settings)


def test_deleting_a_local_topic_dooms_nothing() -> None:
    assert not deleted(with_topic({})).config(*DELETIONS)


def test_a_broker_without_tiered_storage_is_rejected_only_while_a_topic_is_tiered() -> None:
    image = with_topic(TIERED)
    refusal = broker_problem(image, SUPPORTED)
    assert refusal is not None
    assert "tiered topics (t)" in str(refusal.message)
    assert broker_problem(image, ENABLED) is None
    assert broker_problem(deleted(image), SUPPORTED) is None


def deleted_with_delay(image: MetadataImage, *, purge: bool = False) -> MetadataImage:
    return replayed(image, decide_deletion(image, [TopicToDelete("t")], kept_until_ms=5000, purge=purge).records)


def test_of_a_restore_and_a_purge_only_the_first_succeeds() -> None:
    settings = TIERED | {RESTORE_ID: ORIGINAL, RESTORE_EPOCH: "4"}
    image = deleted_with_delay(with_topic(settings))
    assert (image.config(*DELAYED), image.config(*DELETIONS)) == ({f"t/{ORIGINAL}": "5000,4"}, {})
    assert not deleted_topics(with_topic(settings, image))
    assert "That topic was deleted" in creation(deleted_with_delay(image, purge=True), settings)


def test_a_topic_that_an_earlier_release_has_restored_is_not_purged() -> None:
    image = replayed(with_topic(TIERED | {RESTORE_ID: ORIGINAL}), [remote_record(DELAYED, f"t/{ORIGINAL}", "5000,4")])
    image = replayed(image, purge_records(image, deleted_topics(image)))
    assert (image.config(*DELAYED), image.config(*DELETIONS)) == ({}, {})


def test_a_purge_includes_the_earlier_topics_with_exactly_that_name() -> None:
    image = deleted_with_delay(with_topic(TIERED | {RESTORE_ID: ORIGINAL}))
    image = replayed(with_topic(TIERED, image), [remote_record(DELAYED, f"t2/{ORIGINAL}", "5000,4")])
    image = deleted_with_delay(image, purge=True)
    assert (list(image.config(*DELAYED)), len(image.config(*DELETIONS))) == ([f"t2/{ORIGINAL}"], 2)


def test_each_copy_of_a_mirrored_topic_gets_its_own_folder() -> None:
    copy = NewTopic("t", 1, 1, source_id=b"s" * 16, leader_epoch=first_epoch(0, 0))
    image = CLUSTER
    for _ in range(2):
        image, _ = altered(with_topics(copy, image=image), TIERED)
        assert "cannot be changed" in altered(image, {FOLDER_ID: ORIGINAL})[1]
        image = deleted_with_delay(image)
    assert len({*image.config(*DELAYED), f"t/{uuid_text(copy.source_id)}"}) == 3
    assert "Only the controller" in creation(image, TIERED | {FOLDER_ID: ORIGINAL})

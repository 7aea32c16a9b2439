"""The controller creates, adopts and updates the copies of a source's topics, and reports conflicts."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.core.base.documents import load_struct
from moldau.core.log.config import LogConfig
from moldau.core.log.producer_state.state_manager import HISTORY_GAP
from moldau.core.metadata import record_serde
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.metadata.mirrors.mirrored_topics import active_mirrors, change_problem, mirror_of, promoted_topics
from moldau.core.metadata.mirrors.selected_schemas import selection_id
from moldau.core.metadata.mirrors.topic_sync import SourceTopic, TopicSync
from moldau.core.metadata.topics.tenant_policy import TenantTopicPolicy
from moldau.core.metadata.topics.topic_creation import NewTopic, TopicDefaults
from moldau.core.protocol.mirrors import FORCED_EPOCH, MIRROR, MirrorConfig, MirrorProblem, SyncReport
from moldau.core.protocol.stored.metadata import ConfigRecord
from tests.support.metadata.images import Random, replayed, with_brokers, with_topics

BEFORE = "message.timestamp.before.max.ms"
AFTER = "message.timestamp.after.max.ms"
DIFFERENCE = "message.timestamp.difference.max.ms"
UNLIMITED = str(2**63 - 1)
WRITABLE = with_topics(NewTopic("orders", 2))
SOURCE = SourceTopic(
    name="orders",
    id=WRITABLE.topics_by_name["orders"].id,
    leader_epochs=(4, 7),
    replication_factor=3,
    overrides={},
    effective={AFTER: "3600000"},
)
CONFIG = MirrorConfig(local_configs=("segment.ms",))

# Metadata records as release 0.5 stores them. Later releases must read these bytes.
STORED = [
    b"\x01\x04\x00|\x04old\x12bootstrap.servers\x0ea:9092,b:9092\x00",
    b"\x01\x04\x00|\x04old\x06state\tstopping\x00",
    b"\x01\x04\x00|\x04old\x07forced\x05true\x00",
    b"\x01\x04\x00|\x04old\x12status.created.ms\x0e1800000000000\x00",
    b"\x01\x04\x00|\x04old\x12status.cluster.id\x04abc\x00",
    b"\x01\x04\x00|\x04old\x12status.stop.epoch\t64310400\x00",
    b'\x01\x04\x00|\x04old\x10status.metadata<{"check": "", "problems": [{"text": "x", "conflict": "t"}]}\x00',
    b"\x01\x04\x00\x02\x07orders\x0emoldau.mirror\x04old\x00",
    b"\x01\x04\x00\x02\x07orders\x1bmoldau.mirror.forced.epoch\x0620000\x00",
]


def synced(image: MetadataImage, mirror: str = "old", **changes: Any) -> Any:
    """Return the image after one sync with a changed SOURCE, or the first problem."""
    sync = TopicSync(
        mirror, CONFIG, source=SOURCE._replace(**changes), defaults=TopicDefaults(), random=Random(), wall_ms=0
    )
    for step in (sync.create_or_adopt, sync.add_partitions, sync.update_configs):
        outcome = step(image, TenantTopicPolicy(image, LogConfig()))
        if isinstance(outcome, MirrorProblem):
            return outcome
        image = replayed(image, outcome) if outcome else image
    return image


def epochs(image: MetadataImage) -> list[int]:
    return [partition.leader_epoch for partition in image.topics_by_id[SOURCE.id].partitions]


def test_a_copy_follows_the_sources_partitions_and_stays_above_its_epochs() -> None:
    image = synced(with_brokers())
    assert epochs(image) == [7 + HISTORY_GAP] * 2
    assert synced(image, leader_epochs=(5, 8)) is image
    assert epochs(synced(image, leader_epochs=(5, 50_000))) == [50_000 + HISTORY_GAP] * 2
    assert len(epochs(synced(image, leader_epochs=(4, 7, 0)))) == 3


def test_two_copies_of_each_other_settle_on_one_epoch() -> None:
    image = synced(synced(with_brokers()), leader_epochs=(50_000, 50_000), overrides={MIRROR: "back"})
    assert epochs(image) == [50_000] * 2


def test_inherited_retention_is_copied_and_local_configs_are_kept() -> None:
    overrides = {"flush.ms": "5", "min.insync.replicas": "3", "segment.ms": "9", "vendor.only": "x", MIRROR: "theirs"}
    effective = {**SOURCE.effective, "retention.ms": "-1", "cleanup.policy": "delete", "segment.bytes": "2000000"}
    image = synced(with_brokers(), overrides=overrides, effective=effective)
    assert image.config(ResourceType.TOPIC, "orders") == {MIRROR: "old", "flush.ms": "5", "retention.ms": "-1"}
    image = replayed(image, [ConfigRecord(ResourceType.TOPIC, "orders", "segment.ms", "7")])
    assert synced(image).config(ResourceType.TOPIC, "orders") == {MIRROR: "old", "segment.ms": "7"}


@pytest.mark.parametrize("key", ["retention.ms", MIRROR, FORCED_EPOCH, "min.insync.replicas"])
def test_clients_may_change_only_local_configs(key: str) -> None:
    problem = change_problem(WRITABLE, {MIRROR: "old"}, {MIRROR: "old", key: "2"})
    assert (problem is None) == (key == "min.insync.replicas")


def test_the_way_back_adopts_a_topic_in_place() -> None:
    image = synced(WRITABLE)
    assert (mirror_of(image, "orders"), epochs(image)) == ("old", [7 + HISTORY_GAP] * 2)


@pytest.mark.parametrize(
    ("is_mirrored", "changes", "text", "conflict"),
    [
        (False, {"id": b"x" * 16}, "a different topic", "orders"),
        (False, {"leader_epochs": (0, 0)}, "may be newer than the source", "orders"),
        (False, {"leader_epochs": (9,)}, "more partitions here", "orders"),
        (False, {"overrides": {MIRROR: "theirs"}}, "promote mirror theirs", ""),
        (False, {"name": "renamed"}, "under the name orders", ""),
        (True, {"id": b"x" * 16}, "recreated at the source", "orders"),
        (True, {"mirror": "second"}, "mirror old already writes", ""),
    ],
)
def test_a_conflict_is_reported(is_mirrored: bool, changes: dict[str, Any], text: str, conflict: str) -> None:
    problem = synced(synced(WRITABLE) if is_mirrored else WRITABLE, **changes)
    assert text in problem.text
    assert problem.conflict == conflict


@pytest.mark.parametrize(
    ("name", "policy", "manifest_mirror", "is_replaced"),
    [
        ("my-shop-daily-sums-changelog", "compact", "old", True),
        ("my-shop-sums-changelog", "compact", "other", False),
        ("my-shop-sums-changelog", "delete", "old", False),
        ("my-shop-changelog", "compact", "old", False),
        ("my-shop-daily-sums", "compact", "old", False),
        ("my-prices-changelog", "compact", "old", False),
    ],
)
def test_only_a_programs_changelog_is_replaced(name: str, policy: str, manifest_mirror: str, is_replaced: bool) -> None:
    configs = {"cleanup.policy": policy}
    image = synced(with_brokers(), manifest_mirror, name="my-shop-program-manifest", id=b"m" * 16)
    image = synced(image, name=name, overrides=configs)
    recreated = SOURCE._replace(name=name, id=b"x" * 16, overrides=configs)
    sync = TopicSync(
        mirror="old", config=CONFIG, source=recreated, defaults=TopicDefaults(), random=Random(), wall_ms=0
    )
    assert bool(sync.delete_replaced(image, TenantTopicPolicy(image, LogConfig()))) == is_replaced


def test_stored_mirror_metadata_is_read() -> None:
    image = replayed(WRITABLE, list(map(record_serde.decode, STORED)))
    config = active_mirrors(image)["old"]
    assert (config.servers, config.state, config.is_forced) == (("a:9092", "b:9092"), "stopping", True)
    assert (config.created_ms, config.cluster_id, config.stop_epoch) == (1_800_000_000_000, "abc", 64_310_400)
    assert load_struct(config.metadata_report, SyncReport) == SyncReport("", [MirrorProblem("x", "t")])
    assert image.config(ResourceType.TOPIC, "orders") == {MIRROR: "old", FORCED_EPOCH: "20000"}


@pytest.mark.parametrize(
    ("overrides", "effective", "expected"),
    [
        ({}, {DIFFERENCE: UNLIMITED}, {AFTER: UNLIMITED}),
        ({DIFFERENCE: "5"}, {}, {BEFORE: "5", AFTER: "5"}),
        ({}, {DIFFERENCE: "5", BEFORE: UNLIMITED, AFTER: "7"}, {BEFORE: "5", AFTER: "7"}),
        ({"segment.bytes": "1000"}, SOURCE.effective, {"segment.bytes": "1048576"}),
    ],
)
def test_a_copy_accepts_what_kafka_3_accepted(overrides, effective, expected) -> None:
    image = synced(with_brokers(), overrides=overrides, effective=effective)
    assert image.config(ResourceType.TOPIC, "orders") == {MIRROR: "old", **expected}


def test_an_unusable_setting_comes_with_a_next_step() -> None:
    assert "topic.configs.local" in synced(with_brokers(), overrides={"delete.retention.ms": "-1"}).text


def test_a_topic_is_not_adopted_from_a_source_that_may_be_its_copy() -> None:
    assert "may have only a copy" in synced(WRITABLE, hides_configs=True).text


def test_the_stored_settings_of_release_0_6_are_read() -> None:
    stored = [
        b"\x01\x04\x00|\x04old\x18status.schemas.selected\x05true\x00",
        b"\x01\x04\x00|\x04old\x11promoting.topics\x04b.*\x00",
        b"\x01\x04\x00|\x04old\x17status.promoted.orders\x04o.*\x00",
    ]
    image = replayed(WRITABLE, list(map(record_serde.decode, stored)))
    assert active_mirrors(image)["old"] == MirrorConfig(selects_schemas=True, promoting="b.*")
    assert promoted_topics(image, "old") == {"orders": "o.*"}
    assert selection_id(image, "red._schemas", b"s" * 16).hex() == "2d881557f212ec20706a477efe09a144"

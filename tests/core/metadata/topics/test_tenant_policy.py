"""The controller's decisions on a tenant's partitions, topic settings and group configs."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.metadata.configs.config_alteration import ConfigAlteration, ConfigChange, decide_alterations
from moldau.core.metadata.image.metadata_image import MetadataImage, ResourceType
from moldau.core.metadata.tenants.limits_config import TenantLimitsConfig
from moldau.core.metadata.tenants.metadata_caps import exceeded_cap
from moldau.core.metadata.topics.partition_creation import NewPartitions, decide_partition_creation
from moldau.core.metadata.topics.tenant_policy import TenantTopicPolicy
from moldau.core.metadata.topics.topic_creation import CreatedTopic, NewTopic
from moldau.core.metadata.topics.topic_records import TopicToDelete, decide_deletion
from moldau.core.protocol.stored.metadata import ConfigRecord
from moldau.security.tenants.settings import tenant_from
from tests.support.metadata.images import Random, created, replayed, with_brokers


def with_red(settings: dict[str, str], image: MetadataImage | None = None) -> MetadataImage:
    return replace(image or with_brokers((1, 2, 3)), tenants={"red": tenant_from("red", settings)})


def used(image: MetadataImage) -> int:
    return sum(len(topic.partitions) for name, topic in image.topics_by_name.items() if name.startswith("red."))


@pytest.mark.parametrize("seed", range(10))
def test_the_partition_limit_is_exact(seed: int) -> None:
    rng = random.Random(seed)
    limit = 20
    image = with_red({"max.partitions": str(limit)})
    for step in range(40):
        room = limit - used(image)
        known = sorted(image.topics_by_name)
        some = rng.sample(known, min(len(known), 3))
        if step % 3 == 0:
            image = replayed(image, decide_deletion(image, [TopicToDelete(name) for name in some[:2]]).records)
            continue
        if step % 3 == 1:
            more = {f"{rng.choice(['red.', 'red.', 'red-'])}{step}-{n}": rng.randint(1, 9) for n in range(3)}
            image, made = created(image, *(NewTopic(name, count, 1) for name, count in more.items()))
            accepted = {name: isinstance(each, CreatedTopic) for name, each in made.items()}
        else:
            more = {name: rng.randint(1, 9) for name in some}
            growths = [NewPartitions(name, len(image.topics_by_name[name].partitions) + more[name]) for name in some]
            decision = decide_partition_creation(image, growths, Random())
            image = replayed(image, decision.records)
            accepted = {k: v is None for k, v in decision.answer.items()}
        for name, count in more.items():
            own = name.startswith("red.")
            assert accepted[name] == (not own or count <= room)
            room -= count * (own and accepted[name])
        assert used(image) == limit - room


@pytest.mark.parametrize("is_one_request", [False, True])
def test_cut_topics_have_their_own_count_of_partitions(is_one_request: bool) -> None:
    names = ["__moldau-cuts.a", "a", "__moldau-cuts.b", "__moldau-cuts.c", "b", "c", "x.__moldau-cuts.d"]
    topics = [NewTopic(f"red.{name}", 1, 1) for name in names]
    image = with_red({"max.partitions": "2"})
    for request in [topics] if is_one_request else [[topic] for topic in topics]:
        image, _ = created(image, *request)
    assert set(image.topics_by_name) == {"red.a", "red.b", "red.__moldau-cuts.a", "red.__moldau-cuts.b"}
    growth = NewPartitions("red.__moldau-cuts.a", 2)
    refusal = decide_partition_creation(image, [growth], Random()).answer[growth.name]
    assert "it has 2 partitions in cut topics" in refusal.message


@pytest.mark.parametrize(
    ("bound", "given", "stored"),
    [
        ({"topic.max.retention.bytes": "100"}, {}, {"retention.bytes": "100"}),
        ({"topic.max.retention.bytes": "100"}, {"retention.bytes": "-1"}, None),
        ({"topic.max.retention.bytes": "100"}, {"retention.bytes": "-7"}, None),
        ({"topic.max.retention.bytes": "100"}, {"retention.bytes": " 101"}, None),
        ({"topic.min.retention.ms": "100"}, {"retention.ms": "-1"}, {"retention.ms": "-1"}),
        ({"topic.min.retention.ms": "100"}, {"retention.ms": "99"}, None),
        ({"topic.min.retention.ms": "100"}, {}, {}),
        ({"topic.min.min.insync.replicas": "2"}, {}, {"min.insync.replicas": "2"}),
    ],
)
def test_tenant_bounds_supply_defaults_or_reject_a_new_topic(
    bound: dict[str, str], given: dict[str, str], stored: dict[str, str] | None
) -> None:
    made = created(with_red(bound), NewTopic("red.t", 1, 1, configs=list(given.items())))[1]["red.t"]
    if isinstance(made, Refusal):
        assert (stored, made.code) == (None, ErrorCode.POLICY_VIOLATION)
        assert next(iter(bound)) in (made.message or "")
    else:
        assert made.configs == stored


def test_bounds_on_the_replication_factor() -> None:
    image = with_red({"topic.min.replication.factor": "2", "topic.max.replication.factor": "2"})
    topics = [NewTopic("red.default"), NewTopic("red.three", 1, 3), NewTopic("red.manual", assignments=[(0, [1])])]
    default, three, manual = created(image, *topics)[1].values()
    assert isinstance(default, CreatedTopic)
    assert default.replication_factor == 2
    assert "topic.max.replication.factor=2" in str(three)
    assert "topic.min.replication.factor=2" in str(manual)


def test_an_older_topic_keeps_a_setting_until_it_is_changed() -> None:
    before = created(with_brokers(), NewTopic("red.t", configs=[("retention.ms", "-1")]))[0]
    image = with_red({"topic.max.retention.ms": "100"}, before)

    def altered(*, whole: bool) -> dict[str, str]:
        alteration = ConfigAlteration(ResourceType.TOPIC, "red.t", [ConfigChange("segment.ms", 0, "5")], whole)
        decision = decide_alterations(image, [alteration], {})
        return dict(replayed(image, decision.records).config(ResourceType.TOPIC, "red.t"))

    assert altered(whole=False) == {"retention.ms": "-1", "segment.ms": "5"}
    assert altered(whole=True) == {"retention.ms": "100", "segment.ms": "5"}


def test_group_configs_are_capped_by_group() -> None:
    def setting(group: str, value: str | None = "1") -> ConfigRecord:
        return ConfigRecord(resource_type=ResourceType.GROUP, resource_name=group, name="key", value=value)

    image = replayed(with_red({}), [setting("red.a"), setting("other")])
    caps = TenantLimitsConfig(group_configs_max=1)
    assert exceeded_cap(image, [setting("red.a", "2"), setting("red.b", None), setting("more")], caps) is None
    assert "max.group.configs" in str(exceeded_cap(image, [setting("red.b")], caps))


def test_a_local_retention_that_follows_the_total_one_keeps_its_bound() -> None:
    policy = TenantTopicPolicy(with_red({"topic.max.local.retention.ms": "1000"}))
    plain = {"retention.ms": "-1"}
    tiered = plain | {"remote.storage.enable": "true"}
    short = tiered | {"retention.ms": "500"}
    assert [policy.bound_settings("red.logs", settings) for settings in (plain, short)] == [plain, short]
    for before in (None, plain, short):
        assert policy.bound_settings("red.logs", tiered, before) == tiered | {"local.retention.ms": "1000"}
    assert policy.bound_settings("red.logs", tiered, tiered) == tiered
    assert isinstance(policy.bound_settings("red.logs", tiered | {"local.retention.ms": "-2"}), Refusal)

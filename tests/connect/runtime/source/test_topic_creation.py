"""Sources create their topics as `topic.creation.*` says."""

from __future__ import annotations

import pytest

from moldau.client.admin.admin_client import Admin
from moldau.connect import BadSettings
from moldau.connect.runtime.source.topic_creation import TopicCreation, parse_groups

GROUPS = {
    "groups": "audit, wide",
    "default.partitions": "2",
    "default.replication.factor": "1",
    "default.retention.ms": "86400000",
    "audit.include": r"audit\..*",
    "audit.exclude": r"audit\.wide",
    "audit.cleanup.policy": "compact",
    "wide.include": ".*wide",
    "wide.partitions": "3",
}


def test_the_first_matching_group_decides_and_existing_topics_stay(rig):
    cluster = Admin(rig.connection)
    names = ["audit.logins", "audit.wide", "my.audit.x", "lines"]
    TopicCreation(GROUPS, rig.connection).ensure(names)
    assert {each.name: len(each.partitions) for each in cluster.new_topics(names)} == dict(
        zip(names, [2, 3, 2, 1], strict=True)
    )
    configs = {name: {each.name: each.value for each in cluster.topic_configs(name)} for name in names}
    assert [configs[name]["cleanup.policy"] for name in names] == ["compact", "delete", "delete", "delete"]
    assert [configs[name]["retention.ms"] == "86400000" for name in names] == [False, False, True, False]


@pytest.mark.parametrize(
    ("name", "value"),
    [("default.partitions", "0"), ("wide.replication.factor", "x"), ("audit.include", "("), ("other.partitions", "1")],
)
def test_invalid_settings_are_named(name, value):
    with pytest.raises(BadSettings) as raised:
        parse_groups({**GROUPS, name: value})
    assert list(raised.value.problems) == [f"topic.creation.{name}"]


def test_a_source_creates_its_topic_before_it_writes(rig):
    rig.grow(5)
    task = rig.once(rig.source(topic="made", **{"topic.creation.default.partitions": "4"}))
    assert task.records == 5
    (made,) = Admin(rig.connection).topics(["made"])
    assert len(made.partitions) == 4


def test_a_tables_topic_keeps_all_rows_unless_the_user_has_chosen_otherwise(rig, caplog):
    cluster = Admin(rig.connection)
    cluster.create_topic("declared", 1, 1, {"retention.ms": "5000"})
    names = ["audit.logins", "other", "wide", "declared"]
    TopicCreation(GROUPS, rig.connection).ensure_tables(names)
    cluster.new_topics(names)
    configs = [{each.name: each.value for each in cluster.topic_configs(name)} for name in names]
    assert [each["retention.ms"] for each in configs] == ["-1", "86400000", "-1", "5000"]
    assert [each["cleanup.policy"] for each in configs] == ["compact", "delete", "delete", "delete"]
    assert "topic declared has a limited retention" in caplog.text

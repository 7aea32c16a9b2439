"""What a cluster has. With all that can be declared: test_applying.py."""

from __future__ import annotations

from moldau.client.admin.admin_client import Admin
from moldau.client.config import Connection
from moldau.client.declarative.current_state import current_state, is_internal
from moldau.client.declarative.items import ItemKey, TopicSize
from moldau.client.model import TopicDescription


def test_the_current_state_has_topics_with_only_their_own_settings(connection: Connection) -> None:
    cluster = Admin(connection)
    cluster.create_topic("existing", 2, 1, {"retention.ms": "1000"})
    found, topics = current_state(connection, cluster, ["topic"], None)
    assert found[ItemKey("topic", "existing")] == TopicSize(2, 1)
    assert [key.part for key in found if key.kind == "setting" and key.name == "existing"] == ["retention.ms"]
    assert topics["existing"].id
    without, _ = current_state(connection, cluster, ["topic"], None, ["other"])
    assert ItemKey("topic", "existing") in without
    assert ItemKey("setting", "existing", "retention.ms") not in without
    assert current_state(connection, cluster, ["quota"], None) == ({}, {})


def test_an_internal_topic_is_listed_only_if_it_is_named(connection: Connection) -> None:
    cluster = Admin(connection)
    cluster.create_topic("__named", 2, 1, {})
    assert ItemKey("topic", "__named") not in current_state(connection, cluster, ["topic"], None)[0]
    assert current_state(connection, cluster, ["topic"], None, ["__named"])[0][
        ItemKey("topic", "__named")
    ] == TopicSize(2, 1)


def test_internal_topics_are_recognized_by_flag_or_name() -> None:
    for name, internal in (("__x", False), ("a", True), ("_moldau-applied", False)):
        assert is_internal(TopicDescription(name, "", internal, ()))
    assert not is_internal(TopicDescription("a", id="", internal=False, partitions=()))

"""What files declare, item by item."""

from __future__ import annotations

import pytest

from moldau.client.declarative.items import TOPIC, DeclaredState, InvalidDeclaration, ItemKey, PasswordSource, TopicSize


def test_two_files_may_say_the_same_but_not_disagree() -> None:
    wanted = DeclaredState()
    wanted.add(ItemKey(TOPIC, "orders"), TopicSize(3), "a.yaml")
    wanted.add(ItemKey(TOPIC, "orders"), TopicSize(3), "b.yaml")
    with pytest.raises(InvalidDeclaration, match=r"b\.yaml: topic orders conflicts with its declaration in a\.yaml"):
        wanted.add(ItemKey(TOPIC, "orders"), TopicSize(4), "b.yaml")


def test_a_password_does_not_show() -> None:
    assert "pencil" not in repr(PasswordSource(text="pencil"))
    assert not PasswordSource().known


def test_a_smaller_cluster_has_fewer_replicas() -> None:
    def limited(most: int) -> list[object]:
        wanted = DeclaredState()
        wanted.add(ItemKey("topic", "orders"), TopicSize(6, 3), "a")
        wanted.add(ItemKey("topic", "any"), TopicSize(6), "a")
        wanted.add(ItemKey("setting", "orders", "min.insync.replicas"), "2", "a")
        wanted.limit_replicas(most)
        return list(wanted.items.values())

    assert limited(3) == [TopicSize(6, 3), TopicSize(6), "2"]
    assert limited(2) == [TopicSize(6, 2), TopicSize(6), "1"]
    assert limited(1) == [TopicSize(6, 1), TopicSize(6), "1"]

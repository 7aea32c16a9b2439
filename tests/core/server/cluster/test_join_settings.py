"""The settings of a new node, and the clusters that it cannot join."""

from __future__ import annotations

from typing import Any

import pytest

from moldau.core.base.errors import ConfigError
from moldau.core.server.cluster.join_settings import ExistingCluster, next_node_id, settings_to_join

CLUSTER = ExistingCluster(
    "its-id", {"metadata.version": 30, "kraft.version": 1}, {1: ("a", 9092), 4: ("b", 9092)}, {1: ("a", 9093)}, "C"
)


def test_a_broker_finds_the_controllers() -> None:
    assert next_node_id(CLUSTER) == 5
    assert settings_to_join(CLUSTER, 5) == {
        "moldau.cluster.id": "its-id",
        "node.id": "5",
        "process.roles": "broker",
        "controller.listener.names": "C",
        "controller.quorum.bootstrap.servers": "a:9093",
    }


def test_a_controller_names_itself_and_gets_a_vote() -> None:
    found = settings_to_join(CLUSTER, 5, "c:9093")
    assert found["process.roles"] == "broker,controller"
    assert found["controller.quorum.bootstrap.servers"] == "a:9093,c:9093"
    assert found["controller.quorum.auto.join.enable"] == "true"


@pytest.mark.parametrize(
    ("place", "why"),
    [
        ("c", "expected the HOST:PORT"),
        ("0.0.0.0:9093", "at which other nodes reach"),
        ("a:9093", "node 1 already has the"),
    ],
)
def test_a_controller_needs_an_address_of_its_own(place: str, why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        settings_to_join(CLUSTER, 5, place)


def test_fixed_controllers_are_named_with_their_ids() -> None:
    fixed = CLUSTER._replace(levels={"metadata.version": 30}, controllers={2: ("b", 9093), 1: ("a", 9093)})
    assert settings_to_join(fixed, 5)["controller.quorum.voters"] == "1@a:9093,2@b:9093"
    with pytest.raises(ConfigError, match=r"upgrade --feature kraft\.version=1"):
        settings_to_join(fixed, 5, "c:9093")


@pytest.mark.parametrize(
    ("changes", "node_id", "why"),
    [
        ({}, 4, "has a node 4: choose another id"),
        ({"controllers": {1: ("a", 9092)}}, 5, "node 1 has no listener for other nodes: restart it with --listener"),
        (
            {"levels": {"metadata.version": 30, "share.version": 1, "streams.version": 1}},
            5,
            "downgrade --feature streams.version=0",
        ),
        ({"levels": {"metadata.version": 33}}, 5, r"downgrade --feature metadata\.version=30"),
    ],
)
def test_a_node_that_cannot_join_is_told_why(changes: dict[str, Any], node_id: int, why: str) -> None:
    with pytest.raises(ConfigError, match=why):
        settings_to_join(CLUSTER._replace(**changes), node_id)

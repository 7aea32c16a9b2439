"""UpdateFeatures where brokers differ in what they understand."""

from __future__ import annotations

from moldau.core.protocol.messages.update_features import (
    FeatureUpdateKey,
    UpdateFeaturesRequest,
    UpdateFeaturesResponse,
)
from tests.conformance.cluster_scenarios.registering import features
from tests.conformance.clustered import ClusterAsk, changing_all

UPGRADE = 1
SAFE = 2
UNSAFE = 3
GROUPS = "group.version"


def update(ask: ClusterAsk, name: str, level: int, kind: int = UPGRADE, version: int = 2, node: int = 1) -> None:
    request = UpdateFeaturesRequest(60_000, [FeatureUpdateKey(name, level, upgrade_type=kind)])
    ask.call(request, UpdateFeaturesResponse, version, wire=ask.node(node))


@changing_all
def levels_down_and_up(ask: ClusterAsk) -> None:
    """A feature is taken away and given back, by any broker."""
    update(ask, GROUPS, 0)
    update(ask, GROUPS, 0, SAFE)
    update(ask, GROUPS, 0, SAFE, version=1)
    update(ask, GROUPS, 1, SAFE)
    update(ask, GROUPS, 1, node=2)


@changing_all
def levels_that_a_broker_lacks(ask: ClusterAsk) -> None:
    """A broker that does not know a level keeps the cluster from it."""
    update(ask, GROUPS, 0, SAFE)
    old = ask.pretend(serves=False, features=features(group_version=(0, 0)))
    update(ask, GROUPS, 1)
    old.end()
    update(ask, GROUPS, 1)


@changing_all
def levels_of_the_quorum(ask: ClusterAsk) -> None:
    """Voters that are in the log stay there."""
    update(ask, "kraft.version", 1)
    update(ask, "kraft.version", 0, SAFE)
    update(ask, "kraft.version", 0, UNSAFE)

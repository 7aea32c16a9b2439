"""Derives a joining node's settings, and checks that the node can join its cluster. Does no I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from moldau.core.base.errors import ConfigError
from moldau.core.config.broker_config import WILDCARDS
from moldau.core.config.cluster_config import BOOTSTRAP, VOTERS, parse_address
from moldau.core.metadata.features import KRAFT_VERSION, unsupported_features

HostPort = tuple[str, int]


class ExistingCluster(NamedTuple):
    """The cluster that a node joins. `brokers` includes fenced brokers, and `controllers` are the voters."""

    id: str
    levels: Mapping[str, int]
    brokers: Mapping[int, HostPort]
    controllers: Mapping[int, HostPort]
    listener: str  # the name of the controller listener
    former_max_id: int = 0  # the highest id of a node that is gone


def next_node_id(cluster: ExistingCluster) -> int:
    """Return a node id that the cluster has never used."""
    return max((*cluster.brokers, *cluster.controllers, cluster.former_max_id)) + 1


def static_quorum_problem(levels: Mapping[str, int]) -> str | None:
    """Return an error message if the voters cannot change at these feature levels, and None otherwise."""
    if levels.get(KRAFT_VERSION, 0) > 0:
        return None
    return (
        f"the controllers are fixed by {VOTERS}: to add or remove controllers, first run `moldau cluster upgrade "
        f"--feature {KRAFT_VERSION}=1`"
    )


def settings_to_join(cluster: ExistingCluster, node_id: int, controller: str = "") -> dict[str, str]:
    """Return the settings of a new node, or raise ConfigError if it cannot join.

    `controller` is the new node's controller address, which is empty for a broker-only node.
    """
    if node_id in cluster.brokers or node_id in cluster.controllers:
        raise ConfigError(
            f"the cluster already has a node {node_id}: choose another id, or remove that node first. After a lost "
            "disk, wait until the node is shown as down, then run `serve --join` with the same id and addresses"
        )
    if controller:
        _check_controller_address(cluster, controller)
    wanted = unsupported_features(cluster.levels)
    if wanted:
        flags = " ".join(f"--feature {name}={level}" for name, level in wanted.items())
        raise ConfigError(
            f"the cluster has features that this release does not support: moldau cluster downgrade {flags}"
        )
    # Find the voters without a controller listener. Such a node reports the address of its client listener.
    alone = [id for id, place in cluster.controllers.items() if place in cluster.brokers.values() or not place[1]]
    if alone:
        raise ConfigError(
            f"node {alone[0]} has no listener for other nodes: restart it with --listener CONTROLLER://HOST:PORT "
            "-X controller.listener.names=CONTROLLER"
        )
    fixed = static_quorum_problem(cluster.levels)
    if controller and fixed:
        raise ConfigError(fixed)
    places = {id: f"{host}:{port}" for id, (host, port) in sorted(cluster.controllers.items())}
    settings = {
        "moldau.cluster.id": cluster.id,
        "node.id": str(node_id),
        "process.roles": "broker,controller" if controller else "broker",
        "controller.listener.names": cluster.listener,
    }
    if fixed:
        return {**settings, VOTERS: ",".join(f"{id}@{place}" for id, place in places.items())}
    if not controller:
        return {**settings, BOOTSTRAP: ",".join(places.values())}
    voter_settings = {BOOTSTRAP: ",".join((*places.values(), controller)), "controller.quorum.auto.join.enable": "true"}
    return {**settings, **voter_settings}


def _check_controller_address(cluster: ExistingCluster, controller: str) -> None:
    """Raise ConfigError if other nodes could not reach a new controller at this address."""
    try:
        host, port = parse_address(BOOTSTRAP, controller)
    except ConfigError:
        host, port = "", 0
    if host in WILDCARDS or not port:
        raise ConfigError(f"--controller {controller}: expected the HOST:PORT at which other nodes reach the new one")
    for id, place in cluster.controllers.items():
        if place == (host, port):
            raise ConfigError(
                f"node {id} already has the address {controller}: choose another one, or remove that node first"
            )

"""What a new node needs to know to join a cluster, or what keeps it out. Pure: who asks the cluster is elsewhere."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from moldau.core.base.errors import ConfigError
from moldau.core.metadata.features import KRAFT_VERSION, unserved
from moldau.core.server.cluster_config import BOOTSTRAP, VOTERS, parse_address
from moldau.core.server.config import WILDCARDS

Address = tuple[str, int]


class Existing(NamedTuple):
    """A cluster as it answers. `brokers` holds those that are away, too; `controllers` those that vote."""

    id: str
    levels: Mapping[str, int]
    brokers: Mapping[int, Address]
    controllers: Mapping[int, Address]
    listener: str  # of the controllers


def next_id(cluster: Existing) -> int:
    """An id that no node has."""
    return max((*cluster.brokers, *cluster.controllers), default=0) + 1


def vote_problem(levels: Mapping[str, int]) -> str | None:
    """Why no controller can join or leave a cluster with these features."""
    if levels.get(KRAFT_VERSION, 0) > 0:
        return None
    return (
        f"the controllers are fixed by {VOTERS}: `moldau cluster upgrade --feature {KRAFT_VERSION}=1` lets them "
        "join and leave"
    )


def settings_to_join(cluster: Existing, node_id: int, controller: str = "") -> dict[str, str]:
    """The settings of a new node. `controller`: where it listens as one more controller; none for a broker only.

    Raises ConfigError for a cluster that it cannot join; the text says what to do about it.
    """
    if node_id in cluster.brokers or node_id in cluster.controllers:
        raise ConfigError(f"the cluster has a node {node_id}: choose another id, or have it leave first")
    if controller:
        _check_place(cluster, controller)
    wanted = unserved(cluster.levels)
    if wanted:
        flags = " ".join(f"--feature {name}={level}" for name, level in wanted.items())
        raise ConfigError(
            f"the cluster has features that this release does not serve: moldau cluster downgrade {flags}"
        )
    # Who listens for clients only has no other address to tell.
    alone = [id for id, place in cluster.controllers.items() if place in cluster.brokers.values() or not place[1]]
    if alone:
        raise ConfigError(
            f"node {alone[0]} has no listener for other nodes: restart it with --listener CONTROLLER://HOST:PORT "
            "-X controller.listener.names=CONTROLLER"
        )
    fixed = vote_problem(cluster.levels)
    if controller and fixed:
        raise ConfigError(fixed)
    places = {id: f"{host}:{port}" for id, (host, port) in sorted(cluster.controllers.items())}
    found = {
        "moldau.cluster.id": cluster.id,
        "node.id": str(node_id),
        "process.roles": "broker,controller" if controller else "broker",
        "controller.listener.names": cluster.listener,
    }
    if fixed:
        return {**found, VOTERS: ",".join(f"{id}@{place}" for id, place in places.items())}
    if not controller:
        return {**found, BOOTSTRAP: ",".join(places.values())}
    own = {BOOTSTRAP: ",".join((*places.values(), controller)), "controller.quorum.auto.join.enable": "true"}
    return {**found, **own}


def _check_place(cluster: Existing, controller: str) -> None:
    """Raises ConfigError for an address at which the others would not reach a new controller."""
    try:
        host, port = parse_address(BOOTSTRAP, controller)
    except ConfigError:
        host, port = "", 0
    if host in WILDCARDS or not port:
        raise ConfigError(f"--controller {controller}: expected the HOST:PORT at which other nodes reach the new one")
    for id, place in cluster.controllers.items():
        if place == (host, port):
            raise ConfigError(f"node {id} has the address {controller}: choose another one, or have it leave first")

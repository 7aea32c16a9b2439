"""Single operations of tiered storage in a quiet cluster, with a crash at one chosen step of the node that runs them.

A scenario prepares the world, and returns that node and what starts the operation.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from functools import partial

from tests.support.virtual_cluster.tiered_simulation import TieredWorld

Scenario = Callable[[TieredWorld], tuple[int, Callable[[], None]]]

LEADER = 1
FOLLOWER = 2
SPARE = 3
SEGMENT_BYTES = 1500
AWAY_MS = 300
OPERATION_MS = 800  # each operation ends within this time, with the deletion of its files


def quiet_world(*, is_synced: bool = True) -> TieredWorld:
    world = TieredWorld(0)
    world.network.heal()
    world.is_synced = is_synced
    world.begin()
    return world


def write(world: TieredWorld, segments: int) -> None:
    """Create the topic, and let its clients write until that many segments are closed. The store stays down."""
    world.service.down_until_ms = dict.fromkeys(world.nodes, float("inf"))
    world.create_topic([LEADER, FOLLOWER], {"internal.segment.bytes": SEGMENT_BYTES, "local.retention.bytes": 1})
    while len(world.log_of(LEADER).segments) <= segments:
        world.run(10)
    world.stop_clients()


def upload_all(world: TieredWorld) -> None:
    """Until only the active segment is local."""
    world.service.down_until_ms.clear()
    world.wait("all is uploaded", lambda: all(len(world.log_of(id).segments) == 1 for id in (LEADER, FOLLOWER)))
    world.run(OPERATION_MS)


def upload(world: TieredWorld) -> tuple[int, Callable[[], None]]:
    """From the claim to the deletion of the local copy."""
    write(world, 1)
    return LEADER, world.service.down_until_ms.clear


def expiry(world: TieredWorld) -> tuple[int, Callable[[], None]]:
    write(world, 2)
    upload_all(world)
    world.ledger.retention_bytes = limit = world.log_of(LEADER).size + SEGMENT_BYTES // 2
    return LEADER, partial(world.configure, "retention.bytes", limit)


def follower_start(world: TieredWorld) -> tuple[int, Callable[[], None]]:
    """The new replica replaces the follower, so that it leads in the end."""
    write(world, 1)
    upload_all(world)
    return SPARE, partial(world.assign, [LEADER, SPARE])


def topic_deletion(world: TieredWorld) -> tuple[int, Callable[[], None]]:
    write(world, 1)
    upload_all(world)
    return world.controller().broker_id, world.delete_topic


def crash_at(scenario: Scenario, step: int, *, power: bool) -> bool:
    """Run the scenario with a power cut, or with a kill in page-cache mode. False if it has fewer steps."""
    with closing(quiet_world(is_synced=power)) as world:
        node, begin = scenario(world)
        world.nodes[node].crash_at(step, AWAY_MS, power=power)
        begin()
        world.run(OPERATION_MS)
        world.nodes[node].disarm()
        world.finish()
    return world.seen["crashed at a step"] > 0

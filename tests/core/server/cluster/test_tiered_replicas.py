"""Replicas of a tiered topic in rare situations, in the simulation."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import closing

import pytest

from moldau.core.log.remote.config import TAKEOVER
from moldau.core.metadata.image.metadata_image import CLUSTER_DEFAULT, ResourceType
from moldau.core.replication.replica_manager import CLOCK_SKEW_MS
from tests.support.virtual_cluster.tiered_crash_points import FOLLOWER, LEADER, SPARE, quiet_world, upload_all, write
from tests.support.virtual_cluster.tiered_simulation import TieredWorld


@pytest.fixture
def world() -> Iterator[TieredWorld]:
    with closing(quiet_world()) as world:
        write(world, 1)
        upload_all(world)
        yield world


@pytest.mark.slow
def test_a_replica_that_returns_to_an_outdated_log_starts_from_the_bucket(world: TieredWorld) -> None:
    world.assign([LEADER, SPARE])
    world.wait("the follower is removed", lambda: FOLLOWER not in world.partition().replicas)
    for node in world.nodes.values():
        node.clock.wall_offset_ms += CLOCK_SKEW_MS  # so that its log is deleted first, between two images
    world.assign([LEADER, FOLLOWER])
    world.wait("the follower is back", lambda: FOLLOWER in world.partition().isr)
    assert world.log_of(FOLLOWER).earliest_offset == 0 < world.log_of(FOLLOWER).start_offset


@pytest.mark.slow
def test_after_an_unclean_election_the_bucket_is_untouched_until_a_takeover(world: TieredWorld) -> None:
    ledger = world.ledger
    objects = world.service.store.objects
    world.configure("min.insync.replicas", 1)
    world.configure("unclean.leader.election.enable", "true")
    shared = world.log_of(FOLLOWER).end_offset
    world.nodes[FOLLOWER].stop(power=False)
    world.start_clients()
    world.wait("records are uploaded that it lacks", lambda: ledger.segments()[-1]["base_offset"] > shared)
    world.stop_clients()
    world.nodes[LEADER].stop(power=False)
    world.run(5000)
    ledger.forget_from(shared)
    before = dict(objects)
    del before["cluster.json"]  # the controller keeps stamping it

    world.nodes[FOLLOWER].start()
    world.wait("the follower leads", lambda: world.partition().leader == FOLLOWER)
    world.start_clients()
    world.wait("its log passes the bucket's", lambda: ledger.end_offset > ledger.segments()[-1]["end_offset"])
    hint = re.search(rf"{TAKEOVER}=(\S+)`", world.log_of(FOLLOWER).remote.problem)
    assert hint is not None
    assert objects == before | {"cluster.json": objects["cluster.json"]}

    world.configure(TAKEOVER, hint[1], (ResourceType.BROKER, CLUSTER_DEFAULT))
    world.wait("it uploads again", lambda: not world.log_of(FOLLOWER).remote.problem)
    world.nodes[LEADER].start()
    world.audit()
    assert all(objects[key] == content for key, content in before.items() if key.endswith(".log"))
    (abandoned,) = (content for key, content in objects.items() if "abandoned" in key)
    assert json.loads(abandoned)["content"]["segments"][-1]["base_offset"] > shared


@pytest.mark.slow
def test_an_empty_replica_that_is_elected_uncleanly_waits_for_the_store() -> None:
    with closing(quiet_world()) as world:
        configs = {"internal.segment.bytes": 700, "min.insync.replicas": 1, "unclean.leader.election.enable": "true"}
        world.create_topic([LEADER, FOLLOWER], configs)
        for client in world.clients:
            client.loop.end()
        world.run(1000)
        assert not world.log_of(FOLLOWER).end_offset
        world.nodes[FOLLOWER].stop(power=False)
        world.start_clients()
        world.wait("records are uploaded", world.ledger.segments)
        world.stop_clients()
        world.nodes[LEADER].stop(power=False)
        world.service.down_until_ms[FOLLOWER] = world.timeline.now_ms + 60_000
        world.nodes[FOLLOWER].start()
        world.wait("the follower leads", lambda: world.partition().leader == FOLLOWER)
        world.run(10_000)
        assert world.log_of(FOLLOWER).is_searching
        world.nodes[FOLLOWER].broker.remote.close()  # the first step of a stop, while clients are still served
        assert world.log_of(FOLLOWER).is_searching
        world.nodes[FOLLOWER].stop(power=False)
        world.nodes[FOLLOWER].start()
        world.wait("it leads again", lambda: world.nodes[FOLLOWER].replica(world.ledger.topic_id))
        world.service.down_until_ms.clear()
        world.wait(
            "it continues", lambda: world.log_of(FOLLOWER).end_offset >= world.ledger.segments()[-1]["end_offset"]
        )


@pytest.mark.slow
def test_an_unclean_leader_ends_a_transaction_whose_marker_it_lacks_before_it_takes_records() -> None:
    with closing(quiet_world()) as world:
        configs = {"internal.segment.bytes": 700, "min.insync.replicas": 1, "unclean.leader.election.enable": "true"}
        world.create_topic([LEADER, FOLLOWER], configs)
        world.wait("it follows", lambda: world.nodes[FOLLOWER].replica(world.ledger.topic_id))
        while (first := world.log_of(FOLLOWER).producers.first_open()) is None:
            world.run(1)
        world.run(0)
        world.nodes[FOLLOWER].stop(power=False)
        world.wait("it is uploaded", lambda: any(each["end_offset"] > first + 20 for each in world.ledger.segments()))
        world.stop_clients()
        world.nodes[LEADER].stop(power=False)
        world.timeline.watch_every = 10**9  # the model does not follow the loss
        world.service.down_until_ms[FOLLOWER] = world.timeline.now_ms + 60_000
        world.nodes[FOLLOWER].start()
        world.wait("the follower leads", lambda: world.partition().leader == FOLLOWER)
        world.run(10_000)
        assert "rejects writes until" in world.log_of(FOLLOWER).remote.problem
        assert world.log_of(FOLLOWER).producers.first_open() is not None
        world.service.down_until_ms.clear()
        world.wait("it has ended", lambda: world.log_of(FOLLOWER).producers.first_open() is None)

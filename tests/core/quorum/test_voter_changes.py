"""Voters are added, removed and updated while the quorum works; in a calm cluster of the simulation."""

from __future__ import annotations

from typing import Any

from moldau.core.base.errors import ErrorCode
from moldau.core.protocol.messages.add_raft_voter import AddRaftVoterRequest, Listener
from moldau.core.protocol.messages.remove_raft_voter import RemoveRaftVoterRequest
from moldau.core.quorum import fetcher
from moldau.core.quorum.voters import ReplicaKey, VoterEndpoint
from tests.core.quorum.test_fetcher import cluster, leader_of
from tests.support.simulation.quorum_simulation import CLUSTER, Node, World


def changed(world: World, id: int) -> tuple[int, str | None]:
    """What comes of adding or removing a node."""
    answer: Any = world.change_voters(world.nodes[id])
    world.run(200)
    answer = getattr(answer, "value", answer)
    return answer.error_code, answer.error_message


def test_voters_are_added_and_removed() -> None:
    world = cluster(4, logged=1)
    assert changed(world, 2) == (0, None)
    assert changed(world, 3) == (0, None)
    assert [node.quorum.voters.ids for node in world.nodes.values()] == [(1, 2, 3)] * 4
    assert changed(world, 2) == (0, None)
    assert world.nodes[4].quorum.voters.ids == (1, 3)


def test_a_leader_that_was_alone_for_long_keeps_its_epoch_when_others_join() -> None:
    world = cluster(3, logged=1)
    world.run(60_000)
    assert changed(world, 2) == (0, None)
    world.run(5000)
    assert (leader_of(world).id, leader_of(world).quorum.epoch) == (1, 1)


def test_a_controller_with_a_new_disk_becomes_a_voter_by_itself() -> None:
    world = World(1, 3, logged=3, calm=True)
    for node in world.nodes.values():
        node.start()
    world.run(3000)
    renewed = next(node for node in world.nodes.values() if node is not world.leader)
    renewed.stop(power=False)
    renewed.key = ReplicaKey(renewed.id, b"new" + bytes(13))
    renewed.auto_join = True
    renewed.may_join = False  # the cluster may not take the node as it is
    renewed.start()
    world.run(10_000)
    assert renewed.key not in [voter.key for voter in leader_of(world).quorum.voters.voters]
    assert len(leader_of(world).quorum.voters.voters) == 3
    renewed.may_join = True
    world.run(10_000)
    assert renewed.key in [voter.key for voter in leader_of(world).quorum.voters.voters]
    assert len(leader_of(world).quorum.voters.voters) == 3


def test_a_controller_that_does_not_become_a_voter_warns(monkeypatch, caplog) -> None:
    def for_another_cluster(_cluster: str, *fields: Any) -> AddRaftVoterRequest:
        return AddRaftVoterRequest("another", *fields)

    monkeypatch.setattr(fetcher, "AddRaftVoterRequest", for_another_cluster)
    world = cluster(2, logged=1)
    world.nodes[2].stop(power=False)
    world.nodes[2].auto_join = True
    world.nodes[2].start()
    world.run(20_000)
    assert "still not a voter" not in caplog.text
    world.run(20_000)
    assert [each.levelname for each in caplog.records if "still not a voter" in each.message] == ["WARNING"]


def test_a_removed_leader_hands_over_and_follows() -> None:
    world = cluster(3, logged=3)
    first = leader_of(world)
    assert changed(world, first.id) == (0, None)
    world.run(3000)
    assert leader_of(world) is not first
    assert first.id not in leader_of(world).quorum.voters.ids
    leader_of(world).machine.append(b"a")
    world.run(500)
    assert first.machine.state == leader_of(world).machine.state


def test_the_last_voter_leads_once_its_disk_takes_something() -> None:
    """Nobody else can: its epoch is opened again until that is written."""
    world = cluster(2, logged=2)
    first = leader_of(world)
    last = next(node for node in world.nodes.values() if node is not first)
    world.change_voters(first)
    while last.quorum.voters.ids != (last.id,):
        world.run(1)
    first.stop(power=False)
    world.disk_errors = 1.0
    world.run(3000)
    assert world.leader is None
    world.disk_errors = 0.0
    world.run(3000)
    assert world.leader is last


def test_a_change_that_could_not_be_written_is_refused() -> None:
    """What is written in its place and committed says nothing about it."""
    world = cluster(3, logged=2)
    leader = leader_of(world)
    answer = leader.quorum.handle(RemoveRaftVoterRequest(CLUSTER, *world.nodes[leader.id % 2 + 1].key), 0)
    world.disk_errors = 1.0
    world.run(5)
    world.disk_errors = 0.0
    leader.machine.append(b"a")
    world.run(200)
    assert answer.value is not None
    assert answer.value.error_code == ErrorCode.KAFKA_STORAGE_ERROR
    assert leader_of(world).quorum.voters.ids == (1, 2)


def test_a_voter_change_is_rejected_while_another_is_pending() -> None:
    world = cluster(4, logged=1)
    world.change_voters(world.nodes[2])
    code, message = changed(world, 3)
    assert code == ErrorCode.REQUEST_TIMED_OUT
    assert message is not None
    assert "previous voter change" in message


def test_a_node_that_does_not_fetch_is_not_added_as_a_voter() -> None:
    world = cluster(3, logged=2)
    stranger = world.nodes[3]
    stranger.stop(power=False)
    assert changed(world, 3)[0] == ErrorCode.REQUEST_TIMED_OUT  # refused
    assert leader_of(world).quorum.voters.ids == (1, 2)


def test_invalid_voter_changes_get_their_error_codes() -> None:
    world = cluster(3, logged=2)
    quorum = leader_of(world).quorum
    listeners = [Listener("CONTROLLER", "node3", 3)]
    key = world.nodes[3].key

    def add(**changes: Any) -> int:
        fields = {"cluster_id": CLUSTER, "voter_id": 3, "voter_directory_id": key.directory_id, "listeners": listeners}
        answer = quorum.handle(AddRaftVoterRequest(**{**fields, **changes}), 1)
        assert answer.error_message
        return int(answer.error_code)

    assert add(cluster_id="other") == ErrorCode.INCONSISTENT_CLUSTER_ID
    assert add(voter_directory_id=bytes(16)) == ErrorCode.INVALID_REQUEST
    assert add(listeners=[]) == ErrorCode.INVALID_REQUEST
    assert add(voter_id=1) == ErrorCode.DUPLICATE_VOTER
    unknown = quorum.handle(RemoveRaftVoterRequest(CLUSTER, 1, b"x" * 16), 0)
    assert unknown.error_code == ErrorCode.VOTER_NOT_FOUND
    other = next(node for node in world.nodes.values() if node is not world.leader)
    elsewhere = other.quorum.handle(RemoveRaftVoterRequest(CLUSTER, *key), 0)
    assert elsewhere.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER


def test_static_voters_become_logged_ones() -> None:
    world = cluster(3)
    quorum = leader_of(world).quorum
    assert changed_level(world) is None
    world.run(200)
    assert quorum.voters.kraft_version == 1
    assert [voter.key for voter in quorum.voters.voters] == [node.key for node in world.nodes.values()]
    assert all(node.quorum.voters == quorum.voters for node in world.nodes.values())
    downgrade = quorum.membership.upgrade(0)
    assert downgrade is not None
    assert downgrade.code == ErrorCode.INVALID_UPDATE_VERSION


def changed_level(world: World) -> Any:
    return leader_of(world).quorum.membership.upgrade(1)


def upgraded_without_its_first_leader() -> tuple[World, Node]:
    world = cluster(3)
    lost = leader_of(world)
    lost.stop(power=True)
    world.run(8000)
    assert changed_level(world) is None
    world.run(200)
    return world, lost


def test_a_lost_static_voter_is_removed_after_the_upgrade() -> None:
    world, lost = upgraded_without_its_first_leader()
    leader = leader_of(world)
    assert (
        leader.quorum.handle(RemoveRaftVoterRequest(CLUSTER, leader.id, bytes(16)), 0).error_code
        == ErrorCode.INVALID_REQUEST
    )
    response = leader.quorum.handle(RemoveRaftVoterRequest(CLUSTER, lost.id, bytes(16)), 0)
    world.run(200)
    assert response.value.error_code == ErrorCode.NONE
    lost.start()
    world.run(8000)
    assert [set(node.quorum.voters.ids) for node in world.nodes.values()] == [{1, 2, 3} - {lost.id}] * 3


def test_a_voter_that_has_missed_the_upgrade_gets_its_directory_recorded() -> None:
    world, late = upgraded_without_its_first_leader()
    late.start()
    world.run(8000)
    assert [voter.key for voter in late.quorum.voters.voters] == [node.key for node in world.nodes.values()]


def test_the_upgrade_waits_for_the_directories_of_running_voters(monkeypatch) -> None:
    monkeypatch.setattr(fetcher.raft_messages, "update_voter_request", lambda *_: None)
    assert changed_level(cluster(3)).code == ErrorCode.INVALID_UPDATE_VERSION


def test_a_moved_voter_updates_its_endpoints() -> None:
    world = cluster(3, logged=3)
    moved = next(node for node in world.nodes.values() if node is not world.leader)
    moved.stop(power=False)
    moved.endpoints = (VoterEndpoint("CONTROLLER", "elsewhere", moved.id),)
    moved.start()
    world.run(5000)
    voter = leader_of(world).quorum.voters.find(moved.id)
    assert voter is not None
    assert voter.endpoints == moved.endpoints


def test_a_voter_with_a_new_disk_says_how_it_can_vote_again(caplog) -> None:
    world = cluster(3, logged=3)
    world.run(3000)
    assert "with another disk" not in caplog.text
    renewed = next(node for node in world.nodes.values() if node is not world.leader)
    renewed.stop(power=False)
    renewed.key = ReplicaKey(renewed.id, b"new" + bytes(13))
    renewed.start()
    world.run(10_000)
    assert caplog.text.count("with another disk: restart it with controller.quorum.auto.join.enable=true") == 1

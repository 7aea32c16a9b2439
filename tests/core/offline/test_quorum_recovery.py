"""The offline part of a quorum's recovery: the checks, the report, and a crash at every step."""

from __future__ import annotations

import asyncio
import dataclasses
import itertools
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from moldau.core.base.errors import ConfigError, ErrorCode, StorageError
from moldau.core.config.node_config import NodeConfig, parse_node_config
from moldau.core.metadata.topics.topic_creation import NewTopic
from moldau.core.net.node_client import NodeAddress, RequestFailure
from moldau.core.offline.quorum_recovery.probe import Peer, PeerState, probe_broker, probe_controller
from moldau.core.offline.quorum_recovery.report import refusal, report
from moldau.core.offline.quorum_recovery.stored_log import StoredLog, read_log
from moldau.core.offline.quorum_recovery.survivor import stopped_node
from moldau.core.protocol.messages.api_versions import ApiVersionsResponse
from moldau.core.protocol.messages.vote import VoteResponse
from moldau.core.protocol.stored.metadata import PartitionChangeRecord
from moldau.core.quorum.entries import ControlType
from moldau.core.quorum.raft import LogEnd
from moldau.core.quorum.recovery import EPOCH_JUMP, OFFSET_JUMP, Recovery, recovery_of
from moldau.core.quorum.snapshot import SnapshotId, decode, encode
from moldau.core.quorum.voters import ReplicaKey, Voter, VoterEndpoint, VoterSet, to_record
from tests.support.faults.crash_points import CrashTrigger, Stop
from tests.support.faults.memory_files import FaultyFiles, MemoryFiles
from tests.support.metadata.disk_node import DiskNode
from tests.support.metadata.images import replayed, with_brokers, with_topics
from tests.support.simulation.quorum_simulation import World

PATH = "/data"
ADDRESS = NodeAddress("127.0.0.1", 1, "CONTROLLER")
ENDPOINTS = (VoterEndpoint("CONTROLLER", "127.0.0.1", 1),)


def configs(**more: str) -> NodeConfig:
    listeners = "PLAINTEXT://127.0.0.1:9092,CONTROLLER://127.0.0.1:9093"
    return parse_node_config(
        {"log.dirs": PATH, "listeners": listeners, "controller.listener.names": "CONTROLLER", **more}
    )


def survivor_disk() -> MemoryFiles:
    """The directory of node 1, one of three voters, with the topic orders."""
    files = MemoryFiles()
    node = DiskNode(Path(PATH), files=files)
    node.answer(node.controller.create_topics([NewTopic("orders", 1, 1)]))
    others = (Voter(ReplicaKey(id, bytes([id]) * 16), ENDPOINTS) for id in (2, 3))
    voters = VoterSet((Voter(node.quorum.me, ENDPOINTS), *others))
    node.quorum.append_control([(ControlType.KRAFT_VOTERS, to_record(voters))])
    node.run()
    node.kill()
    return files


def recover(files: Any, copy_id: bytes = bytes(16)) -> str:
    with stopped_node(files, configs()) as node:
        return node.recover(node.source(None), copy_id)


def contents(files: MemoryFiles, directory: str) -> dict[str, bytes]:
    return {name: files.read_file(f"{directory}/{name}") for name in files.list(directory)}


def test_the_survivor_becomes_the_only_voter_and_keeps_a_copy() -> None:
    files = survivor_disk()
    old = read_log(files, PATH, ())
    original = contents(files, old.directory)
    assert contents(files, recover(files)) == original
    new = read_log(files, PATH, ())
    assert (old.voters.ids, new.voters.ids) == ((1, 2, 3), (1,))
    assert new.end == LogEnd(old.epoch + EPOCH_JUMP, old.end.offset + OFFSET_JUMP)
    assert new.image.topics_by_name["orders"].id == old.image.topics_by_name["orders"].id


def test_after_a_power_loss_at_any_step_the_recovery_is_complete_or_can_be_repeated() -> None:
    for step in itertools.count():
        files = survivor_disk()
        faulty = FaultyFiles(files)
        CrashTrigger(faulty, step)
        try:
            recover(faulty)
        except Stop:
            files.crash(step)
        else:
            break
        if read_log(files, PATH, ()).voters.ids != (1,):
            recover(files, b"another copy, 16")
        stored = read_log(files, PATH, ())
        assert (stored.voters.ids, list(stored.image.topics_by_name)) == ((1,), ["orders"])
    assert step > 3


def test_later_snapshots_still_name_the_recovery() -> None:
    world = World(1, 3, calm=True)
    for node in world.nodes.values():
        node.start()
    world.run(3000)
    quorum = world.leader.quorum
    recovery = Recovery(1, 1, 1)
    id = SnapshotId(quorum.high_watermark, quorum.epoch)
    quorum._note_snapshot(id, b"".join(encode(id, quorum.voters, [], 0, 0, recovery)))
    quorum.take_snapshot(id, iter(()), 0)
    world.run(100)
    assert recovery_of(next(decode(quorum.snapshots.read(id), id.file))) == recovery


@pytest.mark.parametrize(("tail", "damaged"), [(bytes(100), False), (b"\x07" * 100, True)])
def test_an_unreadable_tail_is_reported_but_preallocated_space_is_not(tail: bytes, damaged: bool) -> None:
    files = survivor_disk()
    old = read_log(files, PATH, ())
    segment = f"{old.directory}/{0:020d}.log"
    files.write_file(segment, files.read_file(segment) + tail)
    new = read_log(files, PATH, ())
    assert new.end == old.end
    assert ("cannot be read beyond" in "".join(report(ReplicaKey(1, b""), new, []))) is damaged


def test_wrong_settings_and_wrong_directories_are_rejected() -> None:
    files = survivor_disk()
    DiskNode(Path("/other"), files=files, cluster_id="MkU3OEVBNTcwNTJENDM2Qk").stop()
    with pytest.raises(ConfigError, match="belongs to node 1"), stopped_node(files, configs(**{"node.id": "2"})):
        pass
    with pytest.raises(StorageError, match="not a data directory"), stopped_node(files, configs(**{"log.dirs": "/x"})):
        pass
    with stopped_node(files, configs()) as node:
        with pytest.raises(StorageError, match="belongs to cluster"):
            node.source("/other")
        with pytest.raises(StorageError, match="knows of no recovered quorum"):
            node.check_rejoin()


def test_a_node_that_has_heard_of_a_recovery_cannot_start_another() -> None:
    files = survivor_disk()
    state = b'{"leaderId":2,"leaderEpoch":1000002,"votedId":-1,"data_version":1}'
    files.write_file(f"{PATH}/__cluster_metadata-0/quorum-state", state)
    with pytest.raises(StorageError, match="already recovered"):
        recover(files)


@pytest.fixture
def stored() -> StoredLog:
    return read_log(survivor_disk(), PATH, ())


def me(stored: StoredLog) -> ReplicaKey:
    return ReplicaKey(1, stored.meta.directory_id)


@pytest.mark.parametrize(
    ("state", "votes", "reason"),
    [
        (PeerState.HAS_LEADER, False, "has a quorum"),
        (PeerState.UNKNOWN, False, "cannot be queried"),
        (PeerState.NOT_AHEAD, True, "nodes 1, 2 are a majority"),
        (PeerState.AHEAD, False, "longer metadata log"),
        (PeerState.NOT_AHEAD, False, None),
        (PeerState.ABSENT, False, None),
    ],
)
def test_what_another_node_says_can_forbid_the_recovery(
    stored: StoredLog, state: PeerState, votes: bool, reason: str | None
) -> None:
    problem = refusal(me(stored), stored, [Peer(2, ADDRESS, state, votes)])
    assert problem is None if reason is None else reason in problem


def test_the_report_names_the_partitions_that_depend_on_lost_nodes(stored: StoredLog) -> None:
    topic = NewTopic("t", assignments=[(0, [1, 2]), (1, [2, 3]), (2, [2, 1]), (3, [2, 4])])
    image = with_topics(topic, image=with_brokers([1, 2, 3, 4]))
    image = replayed(image, [PartitionChangeRecord(partition_id=2, topic_id=image.topics_by_name["t"].id, isr=[2])])
    lines = report(me(stored), stored._replace(image=image), [Peer(4, ADDRESS, PeerState.NOT_AHEAD)])
    assert [line for line in lines if line.startswith("    t:")] == ["    t: 1", "    t: 2"]
    assert f"after offset {stored.end.offset - 1} (epoch 1), written at 1970-01-01 00:00:01 UTC" in "".join(lines)
    assert "`moldau cluster leave ID`: 2, 3." in "".join(lines)
    assert "deleted ones return, possibly with their old records" in " ".join(map(str.strip, lines))
    assert "Add controllers with `moldau serve --join`" in "".join(lines)


def test_the_stopped_broker_that_supplies_the_metadata_log_is_not_reported_as_lost(stored: StoredLog) -> None:
    image = with_topics(NewTopic("t", assignments=[(0, [2]), (1, [4])]), image=with_brokers([1, 2, 4]))
    supplied = stored._replace(image=image, meta=replace(stored.meta, node_id=4))
    lines = report(me(stored), supplied, [Peer(id, ADDRESS, PeerState.ABSENT) for id in (2, 4)])
    assert "The metadata log comes from node 4, so that node is not lost." in lines
    assert [line.split(" at ")[0] for line in lines if "No response" in line] == ["No response from node 2"]
    assert [line for line in lines if line.startswith("    t:")] == ["    t: 0"]
    assert "5. Remove each lost broker with `moldau cluster leave ID`: 2." in lines


@pytest.mark.parametrize(
    ("outcome", "state"),
    [
        (RequestFailure.REFUSED, PeerState.ABSENT),
        (RequestFailure.LOGIN, PeerState.UNKNOWN),
        (VoteResponse(ErrorCode.CLUSTER_AUTHORIZATION_FAILED), PeerState.UNKNOWN),
        (VoteResponse(ErrorCode.INCONSISTENT_CLUSTER_ID), PeerState.ABSENT),
    ],
)
def test_a_controller_that_rejects_the_login_does_not_count_as_lost(
    stored: StoredLog, outcome: Any, state: PeerState
) -> None:
    async def ask(_address: NodeAddress, _request: Any) -> Any:
        return outcome

    assert asyncio.run(probe_controller(ask, 2, ADDRESS, stored)).state is state


@pytest.mark.parametrize(("extra_records", "state"), [(0, PeerState.NOT_AHEAD), (1, PeerState.AHEAD)])
def test_a_broker_with_one_more_metadata_record_is_ahead(
    stored: StoredLog, extra_records: int, state: PeerState
) -> None:
    last_offset = stored.end.offset - 1

    async def ask(_address: NodeAddress, _request: Any) -> Any:
        return ApiVersionsResponse(finalized_features_epoch=last_offset + extra_records)

    assert asyncio.run(probe_broker(ask, 2, ADDRESS, stored)).state is state


def test_pre_votes_compare_the_logs_and_change_nothing(stored: StoredLog) -> None:
    world = World(1, 3, calm=True)
    for node in world.nodes.values():
        node.start()
    world.run(3000)
    quorum = next(node for node in world.nodes.values() if node is not world.leader).quorum
    stored = stored._replace(
        voters=quorum.voters, meta=dataclasses.replace(stored.meta, cluster_id=quorum.nodes.cluster_id)
    )

    async def ask(_address: NodeAddress, request: Any) -> Any:
        return quorum.handle(request, 2)

    def probe(end: LogEnd) -> tuple[PeerState, bool]:
        peer = asyncio.run(probe_controller(ask, quorum.me.id, ADDRESS, stored._replace(end=end)))
        return peer.state, peer.votes

    end = quorum.log_end()
    assert probe(end) == (PeerState.HAS_LEADER, False)
    for node in world.nodes.values():
        if node.quorum is not quorum:
            node.stop(power=False)
    world.run(5000)
    election = quorum.raft.election
    assert probe(end) == probe(LogEnd(quorum.epoch + 5, 1)) == (PeerState.NOT_AHEAD, True)
    assert probe(end._replace(offset=end.offset - 1)) == (PeerState.AHEAD, True)
    assert quorum.raft.election == election

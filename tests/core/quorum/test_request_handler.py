"""What a replica answers to others, and what it keeps before it does."""

from __future__ import annotations

from random import Random
from typing import Any

import pytest
from msgspec.structs import force_setattr

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.protocol.batch import read_batches
from moldau.core.protocol.messages.fetch import FetchResponse
from moldau.core.protocol.messages.fetch_snapshot import (
    AskedSnapshot,
    AskedTopic,
    FetchSnapshotRequest,
    PartitionSnapshot,
    SnapshotId,
)
from moldau.core.protocol.schema import schema_of
from moldau.core.quorum import quorum_state, raft_messages
from moldau.core.quorum.raft import LogEnd, RaftRequest, RaftRequestType
from moldau.core.quorum.request_handler import SNAPSHOT_READER_TIMEOUT_MS
from moldau.core.quorum.voters import ReplicaKey, Voter
from tests.core.quorum.test_fetcher import cluster, leader_of
from tests.support.scale import amount
from tests.support.simulation.quorum_simulation import CLUSTER, DIRECTORY, FIRST, Node, World
from tests.support.wire import message_values

STRANGER = ReplicaKey(9, b"s" * 16)


def follower(world: World) -> Node:
    return next(node for node in world.nodes.values() if node is not world.leader)


def vote(node: Node, epoch: int, cluster_id: str = CLUSTER) -> tuple[int, int, bool]:
    """Error, epoch and verdict of a node that is asked for its vote."""
    asked = RaftRequest(RaftRequestType.VOTE, Voter(node.key), epoch)
    request = raft_messages.election_request(asked, cluster_id, STRANGER, LogEnd(epoch - 1, 1 << 20), ())
    answer = node.quorum.handle(request, 2)
    if answer.error_code:
        return answer.error_code, -1, False
    (partition,) = answer.topics[0].partitions
    return partition.error_code, partition.leader_epoch, partition.vote_granted


def test_a_vote_is_kept_before_it_is_given() -> None:
    node = follower(cluster())
    assert vote(node, 50) == (0, 50, True)
    stored = quorum_state.decode(node.files.read_file(f"{DIRECTORY}/{quorum_state.FILE}"))
    assert (stored.epoch, stored.voted_id, stored.voted_directory_id) == (50, *STRANGER)


@pytest.mark.parametrize("leads", [True, False])
def test_a_vote_that_cannot_be_kept_is_not_given(leads: bool) -> None:
    """The node ends then; until it has, it neither votes nor appends."""
    world = cluster()
    node = leader_of(world) if leads else follower(world)
    problems: list[str] = []
    node.quorum.host = node.quorum.host._replace(fail=problems.append)
    node.files.capacity = 0
    assert vote(node, 50)[0] == ErrorCode.BROKER_NOT_AVAILABLE
    assert len(problems) == 1
    node.files.capacity = None
    assert vote(node, 50)[0] == ErrorCode.BROKER_NOT_AVAILABLE
    assert isinstance(node.quorum.append([b"a"]), Refusal)


def test_old_epochs_and_other_clusters_are_refused() -> None:
    node = follower(cluster())
    vote(node, 50)
    assert vote(node, 49)[:2] == (ErrorCode.FENCED_LEADER_EPOCH, 50)
    assert vote(node, 51, "another")[0] == ErrorCode.INCONSISTENT_CLUSTER_ID


def test_a_vote_that_was_meant_for_another_directory_is_not_given() -> None:
    node = follower(cluster())
    asked = RaftRequest(RaftRequestType.VOTE, Voter(ReplicaKey(node.id, b"x" * 16)), 50)
    answer = node.quorum.handle(raft_messages.election_request(asked, CLUSTER, STRANGER, LogEnd(9, 9), ()), 2)
    (partition,) = answer.topics[0].partitions
    assert (partition.error_code, partition.vote_granted) == (ErrorCode.INVALID_VOTER_KEY, False)


def test_a_node_is_never_told_that_it_is_the_leader() -> None:
    """A voter whose disk was replaced has forgotten its epoch."""
    world = cluster()
    leader = leader_of(world)
    asked = RaftRequest(RaftRequestType.PRE_VOTE, Voter(follower(world).key), 0)
    request = raft_messages.election_request(asked, CLUSTER, leader.key, LogEnd(0, 0), ())
    answer = raft_messages.leadership_of(follower(world).quorum.handle(request, 2), "CONTROLLER")
    assert answer == (leader.quorum.epoch, -1, ())


def test_a_node_is_not_told_that_it_leads_even_in_the_current_epoch() -> None:
    """So it goes on: the voter whose disk was replaced asks again, in the epoch of the last answer."""
    world = cluster()
    leader = leader_of(world)
    other = follower(world)
    epoch = leader.quorum.epoch
    limits = {"max_wait_ms": 0, "max_bytes": 1}
    asked = RaftRequest(RaftRequestType.PRE_VOTE, Voter(other.key), epoch)
    for request, version in (
        (raft_messages.election_request(asked, CLUSTER, leader.key, LogEnd(0, 0), ()), 2),
        (raft_messages.fetch_request(CLUSTER, leader.key, epoch, LogEnd(0, 0), 0, 0, **limits), 18),
        (raft_messages.fetch_snapshot_request(CLUSTER, leader.key, epoch, FIRST, 0, 1), 1),
    ):
        assert raft_messages.leadership_of(other.quorum.handle(request, version), "CONTROLLER") == (epoch, -1, ())


def test_a_leader_without_known_endpoints_is_not_named() -> None:
    """One that starts again names its epoch, which it must not lead any more."""
    world = cluster()
    leader = leader_of(world)
    epoch = leader.quorum.epoch
    leader.stop(power=False)
    leader.start()
    answer = leader.quorum.handle(
        raft_messages.fetch_request(CLUSTER, STRANGER, epoch, LogEnd(0, 0), 0, 0, max_wait_ms=0, max_bytes=1), 18
    )
    assert leader.quorum.raft.leader_id == leader.id
    assert raft_messages.leadership_of(answer, "CONTROLLER") == (epoch, -1, ())


def fetch(node: Node, offset: int, epoch: int, wait_ms: int = 0) -> FetchResponse | Pending[FetchResponse]:
    end = LogEnd(epoch, offset)
    limits = {"max_wait_ms": wait_ms, "max_bytes": 1 << 20}
    request = raft_messages.fetch_request(
        CLUSTER, STRANGER, node.quorum.epoch, end, 0, node.quorum.high_watermark, **limits
    )
    answer: FetchResponse | Pending[FetchResponse] = node.quorum.handle(request, 18)
    return answer


def test_a_fetch_waits_for_new_records_or_its_timeout() -> None:
    world = cluster()
    leader = leader_of(world)
    quorum = leader.quorum
    waiting = fetch(leader, quorum.end_offset, quorum.epoch, 500)
    assert isinstance(waiting, Pending)
    leader.machine.append(b"a")
    world.run(20)
    assert waiting.value is not None
    assert waiting.value.responses[0].partitions[0].records
    late = fetch(leader, quorum.end_offset, quorum.epoch, 500)
    assert isinstance(late, Pending)
    world.run(490)
    assert not late.done
    world.run(20)
    assert late.done


def test_a_fetch_that_completes_a_majority_commits_at_once() -> None:
    world = cluster()
    leader = leader_of(world)
    other = follower(world)
    for node in world.nodes.values():
        if node is not leader:
            node.stop(power=False)
    leader.machine.append(b"a")
    world.run(20)
    quorum = leader.quorum
    assert quorum.high_watermark < quorum.end_offset
    end = LogEnd(quorum.epoch, quorum.end_offset)
    limits = {"max_wait_ms": 500, "max_bytes": 1 << 20}
    quorum.handle(
        raft_messages.fetch_request(CLUSTER, other.key, quorum.epoch, end, 0, quorum.high_watermark, **limits), 18
    )
    assert leader.machine.offset == quorum.end_offset


def test_a_diverged_log_gets_the_diverging_epoch() -> None:
    leader = leader_of(cluster())
    answer = fetch(leader, leader.quorum.end_offset + 5, leader.quorum.epoch)
    assert isinstance(answer, FetchResponse)
    diverging = answer.responses[0].partitions[0].diverging_epoch
    assert (diverging.epoch, diverging.end_offset) == (leader.quorum.epoch, leader.quorum.end_offset)


@pytest.mark.parametrize("behind", [0, 1])
def test_a_log_of_a_newer_epoch_is_cut_before_it_gets_a_snapshot(behind: int) -> None:
    world = cluster()
    for number in range(60):
        leader_of(world).machine.append(b"%d" % number)
        world.run(50)
    leader = leader_of(world)
    newest = leader.quorum.snapshot
    assert newest is not None
    offset = leader.quorum.log.start_offset - behind
    answer = fetch(leader, offset, newest.epoch + 1)
    assert isinstance(answer, FetchResponse)
    (partition,) = answer.responses[0].partitions
    assert (partition.diverging_epoch.end_offset, partition.diverging_epoch.epoch) == newest
    assert partition.snapshot_id.epoch < 0
    outdated = fetch(leader, offset - 1, newest.epoch)
    assert isinstance(outdated, FetchResponse)
    snapshot = outdated.responses[0].partitions[0].snapshot_id
    assert (snapshot.end_offset, snapshot.epoch) == newest


def test_a_follower_names_the_leader_in_its_fetch_response() -> None:
    world = cluster()
    answer = fetch(follower(world), 0, 0)
    assert isinstance(answer, FetchResponse)
    partition = answer.responses[0].partitions[0]
    assert partition.error_code == ErrorCode.NOT_LEADER_OR_FOLLOWER
    assert partition.current_leader.leader_id == answer.node_endpoints[0].node_id == leader_of(world).id


@pytest.mark.slow
@pytest.mark.parametrize(
    ("id", "position", "code"),
    [((7, 7), 0, ErrorCode.SNAPSHOT_NOT_FOUND), (None, 1 << 30, ErrorCode.POSITION_OUT_OF_RANGE), (None, 3, 0)],
)
def test_only_valid_ranges_of_the_newest_snapshot_are_served(
    id: tuple[int, int] | None, position: int, code: int
) -> None:
    world = cluster()
    leader = leader_of(world)
    for number in range(60):
        leader.machine.append(b"%d" % number)
        world.run(50)
    newest = leader.quorum.snapshot
    assert newest is not None
    asked = AskedSnapshot(0, leader.quorum.epoch, SnapshotId(*(id or newest)), position, STRANGER.directory_id)
    request = FetchSnapshotRequest(CLUSTER, STRANGER.id, 10, [AskedTopic(raft_messages.TOPIC, [asked])])
    (partition,) = leader.quorum.handle(request, 1).topics[0].partitions
    assert partition.error_code == code
    if not code:
        content = leader.quorum.snapshots.read(newest)
        assert (partition.unaligned_records, partition.size) == (content[3:13], len(content))


def test_a_snapshot_that_is_just_replaced_is_not_found() -> None:
    world = cluster()
    leader = leader_of(world)
    for number in range(60):
        leader.machine.append(b"%d" % number)
        world.run(50)
    newest = leader.quorum.snapshot
    assert newest is not None
    leader.files.unlink(f"{DIRECTORY}/{newest.file}")
    asked = AskedSnapshot(0, leader.quorum.epoch, SnapshotId(*newest), 0, STRANGER.directory_id)
    request = FetchSnapshotRequest(CLUSTER, STRANGER.id, 10, [AskedTopic(raft_messages.TOPIC, [asked])])
    (partition,) = leader.quorum.handle(request, 1).topics[0].partitions
    assert partition.error_code == ErrorCode.SNAPSHOT_NOT_FOUND


def fetch_piece(leader: Node, id: tuple[int, int], position: int, size: int) -> PartitionSnapshot:
    asked = AskedSnapshot(0, leader.quorum.epoch, SnapshotId(*id), position, STRANGER.directory_id)
    request = FetchSnapshotRequest(CLUSTER, STRANGER.id, size, [AskedTopic(raft_messages.TOPIC, [asked])])
    (partition,) = leader.quorum.handle(request, 1).topics[0].partitions
    assert isinstance(partition, PartitionSnapshot)
    return partition


@pytest.mark.slow
def test_a_slow_replica_gets_a_whole_snapshot_and_the_log_behind_it_while_newer_ones_are_written() -> None:
    """Else it would begin anew with each of them, and never catch up."""
    world = cluster()

    def write() -> None:
        for number in range(60):
            leader_of(world).machine.append(b"%d" % number)
            world.run(50)

    write()
    leader = leader_of(world)
    first = leader.quorum.snapshot
    assert first is not None
    content = leader.quorum.snapshots.read(first)
    got = b""
    while len(got) < len(content):
        piece = fetch_piece(leader, first, len(got), len(content) // 3)
        assert piece.error_code == ErrorCode.NONE
        got += piece.unaligned_records
        write()
    assert got == content
    offset, epoch = first
    newest = leader.quorum.snapshot
    assert newest is not None
    assert newest > first
    while offset < newest.offset:
        answer = fetch(leader, offset, epoch)
        assert isinstance(answer, FetchResponse)
        (partition,) = answer.responses[0].partitions
        assert partition.records
        last = list(read_batches(bytes(partition.records)))[-1]
        offset = last.next_offset
        epoch = last.epoch
    fetch(leader, offset, epoch)
    write()
    assert leader.quorum.snapshots.ids() == [leader.quorum.snapshot]


@pytest.mark.slow
def test_a_snapshot_that_nobody_reads_any_more_goes() -> None:
    world = cluster()
    for _ in range(2):
        for number in range(60):
            leader_of(world).machine.append(b"%d" % number)
            world.run(50)
        leader = leader_of(world)
        assert leader.quorum.snapshot is not None
        assert leader.quorum.snapshots.ids() == [leader.quorum.snapshot]
        fetch_piece(leader, leader.quorum.snapshot, 0, 10)
        world.run(SNAPSHOT_READER_TIMEOUT_MS)


APIS = ("Vote", "BeginQuorumEpoch", "EndQuorumEpoch", "Fetch", "FetchSnapshot")
CHANGES = ("AddRaftVoter", "RemoveRaftVoter", "UpdateRaftVoter")
REQUESTS = [cls for cls in message_values.WIRE if cls.__name__ in {f"{api}Request" for api in (*APIS, *CHANGES)}]


@pytest.mark.slow
@pytest.mark.parametrize("cls", REQUESTS, ids=lambda cls: cls.__name__)
def test_every_random_request_gets_a_response(cls: type[Any], monkeypatch: pytest.MonkeyPatch) -> None:
    random = Random(cls.__name__)
    world = cluster(3, logged=2)
    monkeypatch.setattr(world, "leads", lambda *_: None)  # what is asked here may name anybody
    for _ in range(amount("quorum_requests", test=100, prove=2000)):
        version = random.choice(message_values.versions_of(cls))
        request = message_values.arbitrary(cls, version, random)
        request.cluster_id = random.choice((None, CLUSTER))
        for topic in getattr(request, "topics", [])[:1]:
            _make_known(topic, random)
            request.topics = [topic]
        node = random.choice(list(world.nodes.values()))
        assert node.quorum.handle(request, version) is not None
        world.run(random.choice((0, 5, 700)))


def _make_known(topic: Any, random: Random) -> None:
    """Let a request be about the metadata, and about epochs that there are."""
    topic.partitions = topic.partitions[:1]
    for thing in (topic, *topic.partitions):
        for name in [field.name for field in schema_of(type(thing)).fields]:
            if name in ("topic", "name", "topic_name"):
                force_setattr(thing, name, raft_messages.TOPIC)
            elif name in ("partition", "partition_index"):
                force_setattr(thing, name, 0)
            elif name.endswith("_epoch") and name != "last_fetched_epoch":
                force_setattr(thing, name, random.randrange(5))

"""Replicas that meet a recovered quorum: they cannot overtake it, and drop no metadata unasked."""

from __future__ import annotations

from contextlib import nullcontext

import pytest

from moldau.core.protocol import codec
from moldau.core.protocol.stored.raft import SnapshotHeaderRecord
from moldau.core.quorum import snapshot
from moldau.core.quorum.entries import ControlType, LogEntry
from moldau.core.quorum.quorum_state import ElectionState
from moldau.core.quorum.raft import LogEnd, RaftRole
from moldau.core.quorum.recovery import EPOCH_JUMP, OFFSET_JUMP, REJOIN_FILE, Recovery, encode_rejoin, recovery_of
from moldau.core.quorum.voters import VoterSet
from tests.core.quorum.test_fetcher import cluster, leader_of
from tests.core.quorum.test_raft import HERE, replica
from tests.support.simulation.quorum_simulation import DIRECTORY, Broken

RECOVERY = Recovery(EPOCH_JUMP + 5, 5, 100)
HEADER_SAMPLE = bytes.fromhex("0000 0000000000000007 03 904e04000f4245 914e0400000005 924e080000000000000064")


@pytest.mark.parametrize(
    ("end", "included"), [((5, 100), True), ((5, 99), True), ((4, 120), True), ((5, 101), False), ((6, 90), False)]
)
def test_a_recovery_includes_only_logs_that_are_not_longer(end: tuple[int, int], included: bool) -> None:
    assert RECOVERY.includes(*end) is included


def test_a_log_from_before_two_recoveries_counts_as_longer() -> None:
    assert not Recovery(2 * EPOCH_JUMP + 9, EPOCH_JUMP + 9, 10**9 + 200).includes(5, 1)


@pytest.mark.parametrize("end", [LogEnd(0, 0), LogEnd(7, 500)])
def test_an_old_voter_that_knows_the_new_epoch_is_never_a_candidate(end: LogEnd) -> None:
    raft = replica(election=ElectionState(7), end=end)
    raft.observe_leader(RECOVERY.epoch + 1, 2, HERE, 0)
    raft.fetched(0)
    raft.on_leader_exited(0)
    restarted = replica(election=raft.election, end=end)
    for each in (raft, restarted):
        each.tick(60_000)
        assert (each.role, each.epoch, each.take().sending) == (RaftRole.FOLLOWER, RECOVERY.epoch + 1, [])


def test_a_voter_with_the_recovered_log_is_a_candidate() -> None:
    raft = replica(election=ElectionState(RECOVERY.epoch + 1), end=LogEnd(RECOVERY.epoch, 10**9))
    raft.tick(60_000)
    assert raft.role is RaftRole.PROSPECTIVE


@pytest.mark.parametrize("recovery", [None, RECOVERY])
def test_a_snapshot_names_the_recovery(recovery: Recovery | None) -> None:
    content = b"".join(snapshot.encode(snapshot.SnapshotId(9, 1), VoterSet(()), [], 7, 7, recovery))
    assert recovery_of(next(snapshot.decode(content, "name"))) == recovery


@pytest.mark.parametrize(
    ("lost", "accepted", "halts"), [(0, None, False), (1, None, True), (1, 1, False), (2, 1, True)]
)
def test_a_replica_halts_before_it_loses_records_whose_loss_was_not_accepted(
    lost: int, accepted: int | None, halts: bool
) -> None:
    node = leader_of(cluster(1))
    epoch, end_offset = node.quorum.log_end()
    recovery = Recovery(epoch + EPOCH_JUMP, epoch, end_offset - lost)
    id = snapshot.SnapshotId(recovery.end_offset + OFFSET_JUMP, recovery.epoch)
    content = b"".join(snapshot.encode(id, VoterSet(()), [], 7, 7, recovery))
    if accepted is not None:
        node.files.write_file(f"{DIRECTORY}/{REJOIN_FILE}", encode_rejoin(epoch, recovery.end_offset + accepted))
    with pytest.raises(Broken, match="recover-quorum --rejoin") if halts else nullcontext():
        node.quorum.halt_if_ahead_of_recovery(id, content)
    assert node.quorum.halted is halts


def test_stored_samples_stay_readable() -> None:
    header, _ = codec.decoder(SnapshotHeaderRecord, 0)(HEADER_SAMPLE, 0, len(HEADER_SAMPLE))
    assert (
        recovery_of(
            LogEntry(last_offset=0, epoch=0, timestamp_ms=0, values=(), control=[(ControlType.SNAPSHOT_HEADER, header)])
        )
        == RECOVERY
    )
    assert encode_rejoin(5, 101) == b"5 101\n"

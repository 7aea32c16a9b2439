"""A jump in the leader epoch expires the producers, and every way to rebuild the producer state agrees on that."""

from __future__ import annotations

import pytest

from moldau.core.log import async_truncation
from moldau.core.log.follower_append import append_replicated
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.producer_state.state_manager import HISTORY_GAP, ProducerStateManager
from moldau.core.log.remote.planning import source_of
from moldau.core.log.remote.upload import producer_snapshot
from moldau.core.protocol.batch import TRANSACTIONAL
from moldau.core.replication.partition import Partition
from tests.support.log.log_batches import Sender, make_batch
from tests.support.log.log_rig import LogRig, append, stored

EPOCH = 60_000_000
OLD, OPEN, NEW = 1, 2, 3  # producer ids


def known(producers: ProducerStateManager) -> list[int]:
    return [id for id in (OLD, OPEN, NEW) if producers.state(id) is not None]


def written(rig: LogRig, jump: int, *, has_snapshot: bool) -> PartitionLog:
    """Return a leader's log with two batches before the jump, and two after it."""
    log = rig.log()
    append(log, [b"old"], EPOCH, sender=Sender(OLD, 0, 0))
    log.append(make_batch(sender=Sender(OPEN, 0, 0), attributes=TRANSACTIONAL), EPOCH, transactional=True)
    if has_snapshot:
        rig.shut_down()
        rig.open()
        log = rig.log()
    Partition(log, EPOCH + jump, internal=False)
    append(log, [b"without a producer"], EPOCH + jump)
    append(log, [b"new"], EPOCH + jump, sender=Sender(NEW, 0, 0))
    rig.settle()
    return log


@pytest.mark.parametrize("has_snapshot", [False, True])
@pytest.mark.parametrize(("jump", "expected"), [(HISTORY_GAP - 1, [OLD, OPEN, NEW]), (HISTORY_GAP, [OPEN, NEW])])
def test_leader_follower_upload_and_recovery_agree(jump: int, expected: list[int], has_snapshot: bool) -> None:
    rig = LogRig()
    leader = written(rig, jump, has_snapshot=has_snapshot)
    follower = LogRig().log()
    uploaded = ProducerStateManager()
    append_replicated(follower, b"".join(stored(leader)), EPOCH + jump)
    uploaded.load_snapshot(producer_snapshot(rig.files, source_of(leader, "segment", (0, 4), 1024)))
    rig.crash()
    states = (leader.producers, follower.producers, uploaded, rig.log().producers)
    assert list(map(known, states)) == [expected] * 4


@pytest.mark.parametrize("long_bytes", [-1, async_truncation.LONG_BYTES], ids=["background", "blocking"])
@pytest.mark.parametrize(
    ("jump", "end", "expected"), [(HISTORY_GAP, 2, [OLD, OPEN]), (HISTORY_GAP, 3, [OPEN]), (1, 3, [OLD, OPEN])]
)
def test_truncation_restores_the_producers_as_of_the_new_end(
    jump: int, end: int, expected: list[int], long_bytes: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(async_truncation, "LONG_BYTES", long_bytes)
    rig = LogRig()
    log = written(rig, jump, has_snapshot=True)
    log.truncate_async(end)
    rig.settle()
    assert (log.end_offset, known(log.producers)) == (end, expected)

"""Transactions in a log: markers, the index of aborted ones, restarts, rolls, failed writes."""

from __future__ import annotations

import contextlib
import random

import pytest

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.log.cleaner.transaction_metadata import ABORT, COMMIT, marker_type
from moldau.core.log.config import PAGE_CACHE, SYNCED, DirectoryConfig, LogConfig
from moldau.core.log.file_names import TRANSACTION_INDEX_SUFFIX, WRITTEN_POINTS_FILE, segment_file
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.producer_state.transaction_index import AbortedTransaction
from moldau.core.log.producer_state.transactions import build_marker
from moldau.core.log.read_committed import collect_aborted_transactions
from moldau.core.log.segments.log_segment import FileSlice
from moldau.core.protocol.batch import HEADER_SIZE, RecordBatch
from tests.support.faults.crash_points import CrashTrigger, Stop, points_to_try
from tests.support.log.log_batches import Sender, make_batch
from tests.support.log.log_rig import ROOT, LogRig
from tests.support.scale import only_in_prove, seed_range

TRANSACTIONAL = 0x10


def write(log: PartitionLog, producer_id: int, sequence: int, count: int = 1, epoch: int = 0) -> int:
    batch = make_batch([b"v"] * count, sender=Sender(producer_id, epoch, sequence), attributes=TRANSACTIONAL)
    offset = log.append(batch, 0, transactional=True)
    assert isinstance(offset, int), offset
    return offset


def end(log: PartitionLog, producer_id: int, *, commit: bool, epoch: int = 0) -> int:
    offset = log.append(build_marker((producer_id, epoch), 5, 1_700_000_000_000, commit=commit), 0, internal=True)
    assert isinstance(offset, int), offset
    return offset


def aborted(log: PartitionLog) -> list[AbortedTransaction]:
    return [entry for segment in log.segments for entry in segment.aborted.entries]


def a_mixture(log: PartitionLog) -> None:
    """7 aborts 0-1 and 3, 8 commits 2, 9 stays open from 5 on."""
    write(log, 7, 0, 2)
    write(log, 8, 0)
    write(log, 7, 2)
    end(log, 8, commit=True)
    write(log, 9, 0)
    end(log, 7, commit=False)


ABORTED = AbortedTransaction(first_offset=0, producer_id=7, last_offset=6, last_stable_offset=5)


def test_a_marker_is_a_transactional_control_batch_of_its_type() -> None:
    batch = RecordBatch(build_marker((7, 3), 5, 1000, commit=True))
    assert (batch.is_control, batch.is_transactional, batch.producer_id, batch.count) == (True, True, 7, 1)
    assert marker_type(build_marker((7, 3), 5, 1000, commit=True)[HEADER_SIZE:]) == COMMIT
    assert marker_type(build_marker((7, 3), 5, 1000, commit=False)[HEADER_SIZE:]) == ABORT


def test_aborted_transactions_are_noted() -> None:
    log = LogRig().log()
    a_mixture(log)
    assert aborted(log) == [ABORTED]
    assert log.producers.stable(log.end_offset) == 5
    assert log.producers.transactions[7].coordinator_epoch == 5


@pytest.mark.parametrize("way", ["clean", "kill", "checkpoint"])
def test_open_and_aborted_transactions_are_known_after_a_restart(way: str) -> None:
    rig = LogRig()
    log = rig.log()
    a_mixture(log)
    rig.settle()
    if way == "checkpoint":
        rig.directory.checkpoints.take(recovery=True)
        rig.settle()
        write(log, 7, 3)
        rig.settle()
    if way == "clean":
        rig.shut_down()
        rig.open()
    else:
        rig.kill()
    log = rig.log()
    assert aborted(log) == [ABORTED]
    assert log.producers.stable(log.end_offset) == 5
    assert log.producers.in_transaction(9)
    assert log.producers.in_transaction(7) == (way == "checkpoint")
    end(log, 9, commit=False)
    assert aborted(log)[-1].first_offset == 5


def test_a_marker_that_begins_a_segment_is_in_its_index() -> None:
    rig = LogRig()
    log = rig.log(config=LogConfig(segment_bytes=1_048_576))
    write(log, 7, 0)
    log._roll_at = 0
    assert end(log, 7, commit=False) == 1
    rig.settle()
    assert [segment.base_offset for segment in log.segments] == [0, 1]
    assert [len(segment.aborted.entries) for segment in log.segments] == [0, 1]
    rig.shut_down()
    rig.open()
    assert [len(segment.aborted.entries) for segment in rig.log().segments] == [0, 1]


def test_a_read_gets_the_aborted_transactions_that_overlap_it() -> None:
    rig = LogRig()
    log = rig.log()
    a_mixture(log)
    rig.settle()

    def known(offset: int) -> list[AbortedTransaction]:
        piece = log.read(offset, 1 << 20, upto=5, at_least_one=True)
        assert isinstance(piece, FileSlice)
        try:
            return collect_aborted_transactions(log, offset, piece, 5)
        finally:
            piece.release()

    assert known(0) == known(4) == [ABORTED]
    end(log, 9, commit=True)
    rig.settle()
    piece = log.read(7, 1 << 20, upto=8, at_least_one=True)
    assert isinstance(piece, FileSlice)
    assert collect_aborted_transactions(log, 7, piece, 8) == []
    piece.release()


def test_a_write_that_failed_leaves_no_trace() -> None:
    rig = LogRig()
    log = rig.log()
    write(log, 7, 0)
    rig.settle()
    before = (dict(log.producers.transactions), dict(log.producers.unstable))
    end(log, 7, commit=False)
    run = log.take_pending_write()
    log.write_failed(run)
    assert (log.producers.transactions, log.producers.unstable, aborted(log)) == (*before, [])
    assert log.end_offset == 1


def test_a_client_cannot_write_into_a_transaction_it_did_not_name() -> None:
    log = LogRig().log()
    refused = log.append(make_batch(sender=Sender(7, 0, 0), attributes=TRANSACTIONAL), 0)
    assert isinstance(refused, Refusal)
    assert refused.code is ErrorCode.TRANSACTIONAL_ID_AUTHORIZATION_FAILED
    write(log, 7, 0)
    refused = log.append(make_batch(sender=Sender(7, 0, 1)), 0)
    assert isinstance(refused, Refusal)
    assert refused.code is ErrorCode.INVALID_TXN_STATE


# Every moment at which the machine may stop.

CONFIG = DirectoryConfig(checkpoint_bytes=1500, checkpoint_batch_bytes=0, recovery_checkpoint_bytes=3000)
SMALL = LogConfig(durability=SYNCED, segment_bytes=900, index_interval_bytes=300, segment_index_bytes=64)


def live(rig: LogRig) -> None:
    """Two producers; of their transactions every second is aborted, and the last ones stay open."""
    log = rig.log(config=SMALL)
    for number in range(14):
        for producer_id in (7, 8):
            write(log, producer_id, number)
        if number % 3 == 2:
            rig.settle()
        if number < 13:
            end(log, 7, commit=number % 2 == 0)
            end(log, 8, commit=number % 2 == 1)
    rig.settle()
    rig.shut_down()


def by_the_batches(log: PartitionLog) -> tuple[list[tuple[int, int, int]], dict[int, int]]:
    """What was aborted (first offset, producer, marker), and what is open, as the log itself says."""
    found = []
    opened = dict[int, int]()
    for batch in map(RecordBatch, log.batches(0, log.end_offset)):
        if not batch.is_control:
            opened.setdefault(batch.producer_id, batch.base_offset)
            continue
        first = opened.pop(batch.producer_id)
        if marker_type(bytes(batch.data()[HEADER_SIZE:])) == ABORT:
            found.append((first, batch.producer_id, batch.base_offset))
    return found, opened


@pytest.mark.slow
@pytest.mark.parametrize("how", ["kill", "power", "torn", *only_in_prove("torn otherwise")])
def test_aborted_transactions_are_known_after_a_crash_at_any_point(how: str) -> None:
    whole = LogRig(CONFIG)
    points = CrashTrigger(whole.files, None)
    live(whole)
    assert points.count > 100
    for at in points_to_try(points.count, how):
        rig = LogRig(CONFIG)
        CrashTrigger(rig.files, at, torn=at % 2 == 1)
        with contextlib.suppress(Stop):
            live(rig)
        rig.files.heal()
        for _ in range(2):  # what the first start mends the second one finds
            rig.kill() if how == "kill" else rig.crash({"torn": at, "torn otherwise": at + 1000}.get(how))
            log = rig.log(config=SMALL)
            ended, opened = by_the_batches(log)
            assert [each[:3] for each in aborted(log)] == ended, at
            known = log.producers.transactions.items()
            assert {id: each.first_offset for id, each in known if each.first_offset >= 0} == opened, at


def test_aborted_transactions_are_known_after_a_truncation_and_a_restart() -> None:
    """A cut has the transactions of closed segments learned again; the restart takes them from their files."""
    rig = LogRig(defaults=LogConfig(segment_bytes=500, index_interval_bytes=0))
    log = rig.log()
    a_mixture(log)
    for _ in range(30):
        log.append(make_batch([b"x" * 50]), 0)
    rig.settle()
    assert len(log.segments) > 5
    log.truncate_to(log.end_offset - 1)
    assert aborted(log) == [ABORTED]
    rig.settle()
    rig.shut_down()
    rig.open()
    assert aborted(rig.log()) == [ABORTED]


def test_aborted_transactions_are_known_after_a_truncation_during_a_checkpoint() -> None:
    """A power loss left the snapshot of the producers, but not the index that was to be written before it."""
    rig = LogRig()
    a_mixture(rig.log())
    rig.settle()
    rig.directory.checkpoints.take()
    rig.settle()
    rig.disk.unlink(f"{ROOT}/orders-0/{segment_file(0, TRANSACTION_INDEX_SUFFIX)}")
    rig.disk.unlink(f"{ROOT}/{WRITTEN_POINTS_FILE}")
    rig.kill()
    log = rig.log()
    assert aborted(log) == [ABORTED]
    log.append(make_batch([b"x"]), 0)
    rig.settle()
    rig.directory.checkpoints.take()
    rig.turn()
    assert rig.chores.waiting, "the checkpoint has taken what it will write"
    log.truncate_to(7)
    rig.settle()
    assert aborted(log) == [ABORTED]


def test_the_aborted_index_survives_a_kill_a_clean_stop_and_a_power_loss() -> None:
    """The killed process had written the index, and not synced it."""
    rig = LogRig(defaults=LogConfig(durability=PAGE_CACHE))
    a_mixture(rig.log())
    rig.settle()
    rig.directory.checkpoints.take()
    rig.settle()
    rig.kill()
    path = rig.log().segments[0].aborted.path
    rig.shut_down()
    written = rig.disk.read_file(path)
    rig.disk.crash()
    assert rig.disk.read_file(path) == written


STEPS = (*["write"] * 5, *["end"] * 4, "checkpoint", "cut", "kill", "power", "restart")


def random_life(seed: int) -> None:
    """Transactions between cuts, kills, power losses and orderly ends. Raises AssertionError."""
    dice = random.Random(seed)
    durability = dice.choice((SYNCED, PAGE_CACHE))
    size = dice.choice((400, 900, 3000))
    config = LogConfig(durability=durability, segment_bytes=size, index_interval_bytes=dice.choice((0, 300)))
    rig = LogRig(CONFIG, config)
    newest = 0
    sequences = dict[int, int]()
    for _ in range(40):
        log = rig.log()
        step = dice.choice(STEPS)
        before = log.end_offset
        if step == "write":
            producer_id = dice.choice([*sequences, newest + 1])
            newest = max(newest, producer_id)
            write(log, producer_id, sequences.get(producer_id, 0))
            sequences[producer_id] = sequences.get(producer_id, 0) + 1
        elif step == "end" and sequences:
            producer_id = dice.choice(list(sequences))
            del sequences[producer_id]
            end(log, producer_id, commit=dice.random() < 0.3)
        elif step == "checkpoint":
            rig.directory.checkpoints.take()
        elif step == "cut":
            rig.settle()
            log.truncate_to(dice.randint(0, log.end_offset))
        elif step == "kill":
            rig.kill()
        elif step == "power":
            rig.crash(dice.randint(0, 99))
        elif step == "restart":
            rig.shut_down()
            rig.open()
        if rig.log().end_offset < before:
            sequences.clear()  # who wrote what is gone begins anew, as somebody else
        if dice.random() < 0.7:
            rig.settle()
            log = rig.log()
            assert [each[:3] for each in aborted(log)] == by_the_batches(log)[0], (seed, step)


@pytest.mark.slow
def test_aborted_transactions_are_known_on_random_runs() -> None:
    for seed in seed_range("aborted_index_seeds", test=10, prove=2000):
        random_life(seed)


@pytest.mark.parametrize("start", [1, 2])
def test_a_producer_whose_records_were_all_deleted_goes_on_after_a_crash(start: int) -> None:
    """Only its marker is left in the file, which does not say what sequence comes next."""
    rig = LogRig()
    log = rig.log()
    write(log, 7, 0)
    log.reconfigure(LogConfig(internal_segment_bytes=100))
    marker = end(log, 7, commit=True)
    log.reconfigure(LogConfig())
    log.append(make_batch([b"x"]), 0)
    rig.settle()
    log.advance_start_offset(start)
    rig.settle()
    assert [segment.base_offset for segment in log.segments] == [marker]
    rig.kill()
    assert write(rig.log(), 7, 1) == marker + 2

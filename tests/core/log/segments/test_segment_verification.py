"""Bytes of an earlier process are looked at before they are served, and what is broken never is."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.core.base.errors import CorruptData
from moldau.core.log.config import LogConfig
from moldau.core.log.partition_log import PartitionLog
from moldau.core.log.segments.log_segment import FileSlice
from moldau.core.log.segments.segment_verification import RANGES_MAX, SegmentVerification, VerifiedRange
from tests.support.log.log_batches import TIMESTAMP, make_batch
from tests.support.log.log_rig import LogRig, append
from tests.support.scale import examples

SMALL = LogConfig(segment_bytes=2000, index_interval_bytes=500)
BATCH = len(make_batch([b"x" * 100] * 2))
FIRST = "/data/orders-0/00000000000000000000.log"


def reopened(*, orderly: bool = True) -> LogRig:
    """A log of several segments, opened by another process."""
    rig = LogRig(defaults=SMALL)
    log = rig.log()
    for number in range(20):
        append(log, [b"x" * 100] * 2, timestamp=TIMESTAMP + number)
        rig.settle()
    if orderly:
        rig.shut_down()
        rig.open()
    else:
        rig.kill()
    return rig


def fetch(log: PartitionLog, offset: int, max_bytes: int = 1 << 20) -> FileSlice:
    piece = log.read(offset, max_bytes, upto=log.end_offset, at_least_one=True)
    assert isinstance(piece, FileSlice)
    return piece


def served(log: PartitionLog, offset: int, max_bytes: int = 1 << 20) -> bytes:
    piece = fetch(log, offset, max_bytes)
    piece.verify()
    piece.mark_verified()
    data = piece.read()
    piece.release()
    return data


def damage(rig: LogRig, position: int, bit: int = 0, path: str = FIRST) -> None:
    rig.disk._names[path].content[position] ^= 1 << bit


def test_own_writes_need_no_verification_and_found_data_is_verified_once() -> None:
    rig = reopened()
    log = rig.log()
    piece = fetch(log, 0)
    assert piece.unverified is not None
    piece.verify()
    assert fetch(log, 0).unverified is None
    assert fetch(log, 2, 10).unverified is None, "a part of what is proven"
    append(log, [b"new"])
    rig.settle()
    assert fetch(log, log.end_offset - 1).unverified is None


def test_verification_continues_where_the_last_fetch_ended() -> None:
    rig = reopened()
    log = rig.log()
    first = fetch(log, 0, BATCH)
    first.verify()
    second = fetch(log, 2, 2 * BATCH)
    assert second.unverified is not None
    assert (second.unverified.start, second.unverified.next_offset) == (BATCH, 2)
    second.verify()
    assert first.length == BATCH
    assert log.segments[0].verification is not None
    assert log.segments[0].verification.covers(0, 3 * BATCH)


@pytest.mark.parametrize("orderly", [True, False])
@pytest.mark.parametrize(("inside", "bit"), [(100, 0), (9, 2), (7, 1), (7, 6), (0, 6), (3, 0), (20, 3), (50, 5)])
def test_a_flipped_bit_in_a_closed_segment_is_never_served(inside: int, bit: int, orderly: bool) -> None:
    rig = reopened(orderly=orderly)
    log = rig.log()
    damage(rig, 3 * BATCH + inside, bit)
    with pytest.raises(CorruptData):
        served(log, 0)
    assert served(log, 0) == bytes(rig.disk._names[FIRST].content[: 3 * BATCH]), "what stands before is served"
    for offset in range(6, log.segments[1].base_offset):
        with pytest.raises(CorruptData):
            served(log, offset)
    later = log.segments[1].base_offset
    assert served(log, later), "other segments are not concerned"


def test_a_batch_with_a_raised_offset_is_not_served_after_the_damage_was_found() -> None:
    rig = reopened()
    log = rig.log()
    damage(rig, 7, 2)  # the first batch now begins at 4
    for _ in range(2):
        with pytest.raises(CorruptData):
            served(log, 0)


@pytest.mark.slow
@settings(max_examples=examples(40))
@given(position=st.integers(0, 20 * BATCH), bit=st.integers(0, 7), start=st.integers(0, 39), size=st.integers(1, 3000))
def test_whatever_bit_is_flipped_no_wrong_record_is_served(position: int, bit: int, start: int, size: int) -> None:
    rig = reopened()
    log = rig.log()
    before = {segment.path(): bytes(rig.disk._names[segment.path()].content) for segment in log.segments}
    path = sorted(before)[position // 2000 % len(before)]
    at = position % len(before[path])
    if at % BATCH in range(12, 16):
        return  # a leader epoch: no checksum covers it, and nothing is wrong with the records
    damage(rig, at, bit, path)
    try:
        piece = fetch(log, start, size)
        piece.verify()
    except CorruptData:
        return
    whole = piece.length // BATCH * BATCH
    name = next(segment.path() for segment in log.segments if segment.file is piece.file)
    assert piece.read()[:whole] == before[name][piece.position : piece.position + whole]


def test_batches_in_the_wrong_order_are_found_by_replays_too() -> None:
    rig = reopened()
    log = rig.log()
    damage(rig, 2 * BATCH + 6)
    with pytest.raises(CorruptData):
        list(log.batches(0, log.end_offset))


def test_verified_ranges_merge_and_their_number_is_bounded() -> None:
    proof = SegmentVerification(1000)
    proof.add(VerifiedRange(0, 100, 5))
    proof.add(VerifiedRange(200, 300, 15))
    assert (proof.covers(0, 100), proof.covers(50, 250), proof.offset_at(300)) == (True, False, 15)
    proof.add(VerifiedRange(100, 200, 10))
    assert proof.covers(0, 300)
    proof.add(VerifiedRange(300, 1000, 40))
    assert proof.covers(0, 5000), "beyond it nothing has to be proven"
    for number in range(200):
        proof.add(VerifiedRange(2000 + 10 * number, 2005 + 10 * number, 0))
    assert len(proof._ranges) <= RANGES_MAX + 1

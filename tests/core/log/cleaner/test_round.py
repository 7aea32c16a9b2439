"""Rounds of cleaning over whole logs, against a model: the newest record of each key, and nothing else."""

from __future__ import annotations

from typing import NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.core.base.errors import CorruptData
from moldau.core.log.cleaner.batch_filter import LastRecord
from moldau.core.log.cleaner.job import GroupDone, RoundDone
from moldau.core.log.cleaner.offset_map import SLOT_BYTES, SLOTS_MIN
from moldau.core.log.cleaner.round import CleanerRound
from moldau.core.log.cleaner.transaction_metadata import ABORT, COMMIT
from moldau.core.log.file_names import INDEX_SUFFIX, LOG_SUFFIX, TRANSACTION_INDEX_SUFFIX
from moldau.core.log.producer_state.transaction_index import AbortedTransaction, decode_aborted, encode_aborted
from moldau.core.log.segments.indexes import OffsetIndex
from moldau.core.protocol.batch import ProducerSequence, Record, RecordBatch, build_batch, read_batches
from tests.support.faults.memory_files import MemoryFiles
from tests.support.log.cleaning_rig import DAY, DIRECTORY, NOW, CleaningRig, Pair, batch_of
from tests.support.log.log_batches import with_crc
from tests.support.scale import examples

SOME = settings(max_examples=examples(10), deadline=None)
TINY_MAP = SLOTS_MIN * SLOT_BYTES


class Batch(NamedTuple):
    pairs: list[Pair]
    codec: str
    gap: int  # offsets that are missing ahead of it
    new_segment: bool
    producer: int


KEYS = st.one_of(st.none(), st.sampled_from([b"%d" % n for n in range(8)]))
VALUES = st.one_of(st.none(), st.binary(min_size=1, max_size=3))
BATCHES = st.lists(
    st.builds(
        Batch,
        st.lists(st.tuples(KEYS, VALUES), min_size=1, max_size=6),
        st.sampled_from(["none", "none", "gzip", "snappy", "lz4", "zstd"]),
        st.sampled_from([0, 0, 0, 1, 5]),
        st.booleans(),
        st.sampled_from([-1, -1, 1, 2]),
    ),
    min_size=1,
    max_size=14,
)


def rig_of(batches: list[Batch]) -> CleaningRig:
    segments: list[list[bytes]] = []
    producers: dict[int, LastRecord] = {}
    offset = 0
    for n, each in enumerate(batches):
        offset += each.gap
        sender = ProducerSequence(each.producer, 0, n) if each.producer > 0 else ProducerSequence(-1, -1, -1)
        stored = batch_of(offset, each.pairs, compression=each.codec, producer=sender)
        if each.new_segment or not segments:
            segments.append([])
        segments[-1].append(stored)
        offset += len(each.pairs)
        if each.producer > 0:
            producers[each.producer] = LastRecord(offset - 1, 0)
    return CleaningRig(MemoryFiles(), segments, producers=producers)


def expected(records: list[Record], latest: int, *, tombstones: bool = True) -> list[Record]:
    """What cleaning up to offset `latest` leaves."""
    newest = {record.key: record.offset for record in records if record.offset <= latest}
    return [
        record
        for record in records
        if record.offset > latest
        or (record.key is not None and newest[record.key] == record.offset and (tombstones or record.value is not None))
    ]


@SOME
@given(BATCHES)
def test_the_newest_record_of_each_key_stays_as_it_was(batches: list[Batch]) -> None:
    rig = rig_of(batches)
    before = rig.records()
    ends = {b.producer_id: b for b in rig.batches()}
    done = rig.clean()
    assert rig.records() == expected(before, rig.end)
    assert (done.records_read, done.records_kept) == (len(before), len(rig.records()))
    assert done.end_offset == rig.end
    stored = rig.batches()
    assert all(batch.is_intact() for batch in stored)
    assert stored[-1].next_offset == rig.end, "the log must not seem shorter"
    for producer_id, last in ends.items():
        if producer_id >= 0:
            (kept,) = [batch for batch in stored if batch.last_offset == last.last_offset]
            assert (kept.producer_id, kept.base_sequence, kept.base_offset) == (
                producer_id,
                last.base_sequence,
                last.base_offset,
            )


@SOME
@given(BATCHES)
def test_cleaning_again_changes_nothing(batches: list[Batch]) -> None:
    rig = rig_of(batches)
    rig.clean()
    before = [batch.data().tobytes() for batch in rig.batches()]
    assert [report.replaces for report in rig.reports() if isinstance(report, GroupDone)] in ([False], [])
    rig.clean()
    assert [batch.data().tobytes() for batch in rig.batches()] == before


@SOME
@given(BATCHES)
def test_tombstones_go_when_their_time_has_come(batches: list[Batch]) -> None:
    rig = rig_of(batches)
    before = rig.records()
    rig.clean()
    rig.clean(now_ms=NOW + DAY - 1)
    assert rig.records() == expected(before, rig.end)
    rig.clean(now_ms=NOW + DAY)
    assert rig.records() == expected(before, rig.end, tombstones=False)


@SOME
@given(BATCHES, st.data())
def test_records_beyond_the_cleaned_range_stay(batches: list[Batch], data: st.DataObject) -> None:
    rig = rig_of(batches)
    before = rig.records()
    upto = data.draw(st.sampled_from([*rig.bases()[1:], rig.end]))
    rig.clean(upto=upto)
    assert rig.records() == expected(before, upto - 1)


@SOME
@given(BATCHES, st.data())
def test_cleaning_in_two_rounds_equals_cleaning_in_one(batches: list[Batch], data: st.DataObject) -> None:
    rig = rig_of(batches)
    before = rig.records()
    first = data.draw(st.sampled_from([*rig.bases()[1:], rig.end]))
    done = rig.clean(upto=first)
    rig.clean(first_dirty=done.end_offset)
    assert rig.records() == expected(before, rig.end)


@settings(max_examples=examples(5), deadline=None)
@given(st.integers(1, 300), st.integers(1, 40), st.integers(0, 5))
def test_several_rounds_when_the_map_is_full(keys: int, batch_size: int, seed: int) -> None:
    pairs: list[Pair] = [(b"%d" % ((n * (7 + seed)) % keys), b"%d" % n) for n in range(600)]
    stored = [batch_of(start, pairs[start : start + batch_size]) for start in range(0, 600, batch_size)]
    rig = CleaningRig(
        MemoryFiles(), [stored[: len(stored) // 2], stored[len(stored) // 2 :]] if len(stored) > 1 else [stored]
    )
    before = rig.records()
    first_dirty = 0
    rounds = 0
    while first_dirty < rig.end:
        done = rig.clean(first_dirty=first_dirty, map_bytes=TINY_MAP, map_load=0.05)
        assert done.end_offset > first_dirty
        first_dirty = done.end_offset
        rounds = rounds + 1
    assert rig.records() == expected(before, rig.end)
    assert rounds > 1 or len({key for key, _ in pairs}) <= 51


def test_a_batch_too_large_for_the_map_names_the_setting() -> None:
    rig = CleaningRig(MemoryFiles(), [[batch_of(0, [(b"%d" % n, b"") for n in range(20)])]])
    with pytest.raises(CorruptData, match=r"dedupe\.buffer\.size"):
        rig.clean(map_load=0.001)


def test_segments_are_joined_and_their_indexes_made_anew() -> None:
    segments = [[batch_of(100 * n + 10 * m, [(b"%d" % m, b"x" * 100)] * 10) for m in range(10)] for n in range(4)]
    rig = CleaningRig(MemoryFiles(), segments, index_interval_bytes=200)
    rig.write(300, TRANSACTION_INDEX_SUFFIX, b"")
    rig.clean()
    assert rig.bases() == [0]
    index = OffsetIndex(rig.files, DIRECTORY, f"{0:020d}{INDEX_SUFFIX}", 0)
    assert index.load()
    content = rig.read(0, LOG_SUFFIX)
    assert [RecordBatch(content, position).last_offset for _, position in index.entries()] == [
        offset for offset, _ in index.entries()
    ]
    assert rig.spent > 2 * 4 * 10 * 1000


def test_a_group_that_would_stay_as_it_is_is_left_alone() -> None:
    rig = CleaningRig(MemoryFiles(), [[batch_of(0, [(b"a", b"1")])], [batch_of(1, [(b"b", b"1")])]], segment_bytes=80)
    *groups, done = rig.reports()
    assert groups == [GroupDone([0], replaces=False), GroupDone([1], replaces=False)]
    assert isinstance(done, RoundDone)


# -- transactions


def marker(offset: int, kind: int, producer_id: int) -> bytes:
    record = Record(offset, NOW, b"\0\0" + kind.to_bytes(2, "big"), b"\0" * 6)
    sender = ProducerSequence(producer_id, 0, -1)
    return build_batch([record], base_offset=offset, control=True, transactional=True, producer=sender)


def within(offset: int, key: bytes, producer_id: int) -> bytes:
    sender = ProducerSequence(producer_id, 0, offset)
    return batch_of(offset, [(key, b"%d" % offset)], transactional=True, producer=sender)


def keys(rig: CleaningRig) -> list[tuple[int, bytes | None]]:
    return [
        (record.offset, record.key) for batch in rig.batches() if not batch.is_control for record in batch.records()
    ]


def markers(rig: CleaningRig) -> list[int]:
    return [batch.base_offset for batch in rig.batches() if batch.is_control and batch.count]


def aborted_log() -> CleaningRig:
    """Producer 1 aborts what it wrote at 1 and 3, producer 2 commits what it wrote at 2."""
    rig = CleaningRig(
        MemoryFiles(),
        [
            [batch_of(0, [(b"a", b"old")]), within(1, b"a", 1), within(2, b"b", 2), within(3, b"c", 1)],
            [marker(4, ABORT, 1), marker(5, COMMIT, 2), batch_of(6, [(b"z", b"")])],
        ],
    )
    rig.write(
        4,
        TRANSACTION_INDEX_SUFFIX,
        encode_aborted([AbortedTransaction(first_offset=1, producer_id=1, last_offset=4, last_stable_offset=1)]),
    )
    return rig


def test_aborted_records_go_and_hide_nothing() -> None:
    rig = aborted_log()
    rig.clean()
    assert keys(rig) == [(0, b"a"), (2, b"b"), (6, b"z")]
    assert markers(rig) == [4, 5]
    assert decode_aborted(rig.read(0, TRANSACTION_INDEX_SUFFIX)) == [
        AbortedTransaction(first_offset=1, producer_id=1, last_offset=4, last_stable_offset=1)
    ]


@pytest.mark.parametrize(
    "entries",
    [
        [],
        [AbortedTransaction(first_offset=1, producer_id=2, last_offset=4, last_stable_offset=1)],
        [AbortedTransaction(first_offset=3, producer_id=1, last_offset=4, last_stable_offset=1)],
    ],
)
def test_nothing_is_compacted_while_the_transaction_index_contradicts_the_markers(
    entries: list[AbortedTransaction],
) -> None:
    rig = aborted_log()
    before = keys(rig)
    rig.write(4, TRANSACTION_INDEX_SUFFIX, encode_aborted(entries))
    with pytest.raises(CorruptData, match=r"the transaction index .* offset 4"):
        rig.clean()
    assert keys(rig) == before


def test_an_unindexed_abort_after_a_full_map_stops_the_round_that_would_rewrite_its_marker() -> None:
    many = batch_of(2, [(b"%d" % n, b"") for n in range(60)])
    batches = [batch_of(0, [(b"a", b"1"), (b"a", b"2")]), many, within(62, b"a", 1), marker(63, ABORT, 1)]
    rig = CleaningRig(MemoryFiles(), [batches])
    with pytest.raises(CorruptData, match="lacks the abort at offset 63"):
        rig.clean(map_bytes=TINY_MAP, map_load=0.05)


def test_an_abort_in_the_clean_range_does_not_exempt_the_next_commit_of_its_producer_from_compaction() -> None:
    rig = aborted_log()
    rig.clean()
    rig.write(7, LOG_SUFFIX, within(7, b"a", 1) + marker(8, COMMIT, 1))
    rig.clean(first_dirty=7, upto=9)
    assert keys(rig) == [(2, b"b"), (6, b"z"), (7, b"a")]


def test_a_marker_without_records_is_removed_at_its_delete_horizon() -> None:
    rig = aborted_log()
    rig.clean()
    rig.clean()  # its records are gone: the time of the marker begins
    assert markers(rig) == [4, 5]
    assert rig.read(0, TRANSACTION_INDEX_SUFFIX) == b""
    rig.clean(now_ms=NOW + DAY - 1)
    assert markers(rig) == [4, 5]
    rig.clean(now_ms=NOW + DAY)
    assert markers(rig) == [5], "what it committed is still there"
    assert keys(rig) == [(0, b"a"), (2, b"b"), (6, b"z")]


def test_a_transaction_without_an_end_holds_cleaning_up() -> None:
    rig = CleaningRig(
        MemoryFiles(),
        [
            [batch_of(0, [(b"a", b"1")]), batch_of(1, [(b"a", b"2")])],
            [within(2, b"b", 1), batch_of(3, [(b"a", b"3")])],
            [batch_of(4, [(b"a", b"4")])],
        ],
    )
    done = rig.clean()
    assert done.end_offset == 2
    assert keys(rig) == [(1, b"a"), (2, b"b"), (3, b"a"), (4, b"a")]
    assert rig.clean(first_dirty=2).end_offset == 2
    assert keys(rig) == [(1, b"a"), (2, b"b"), (3, b"a"), (4, b"a")]


def test_a_transaction_without_an_end_hides_nothing_where_the_dirty_part_begins_within_its_segment() -> None:
    """As after DeleteRecords, or where the map was full."""
    rig = CleaningRig(
        MemoryFiles(),
        [[batch_of(0, [(b"b", b"1")]), batch_of(1, [(b"a", b"2")]), within(2, b"a", 1)], [batch_of(3, [(b"c", b"3")])]],
    )
    assert rig.clean(first_dirty=1).end_offset == 1
    assert keys(rig) == [(0, b"b"), (1, b"a"), (2, b"a"), (3, b"c")]


def test_transactions_that_overlap_everywhere_hold_up_only_the_last_segment() -> None:
    """Producers 1 and 2 take turns, so that one is within a transaction wherever a segment ends; each third aborts."""
    rig = CleaningRig(MemoryFiles(), [])
    for number in range(10):
        start = 4 * number
        producer = 1 + number % 2
        before = 1 + (number + 1) % 2
        aborts = number % 3 == 0
        first = marker(start, ABORT if aborts else COMMIT, before) if number else batch_of(0, [(b"z", b"")])
        rest = [
            within(start + 1, b"x", producer),
            within(start + 2, b"y", producer),
            batch_of(start + 3, [(b"a", b"")]),
        ]
        rig.write(start, LOG_SUFFIX, b"".join([first, *rest]))
        if number and aborts:
            entry = AbortedTransaction(start - 3, before, start, start - 3)
            rig.write(start, TRANSACTION_INDEX_SUFFIX, encode_aborted([entry]))
    assert rig.clean(upto=40).end_offset == 36
    assert [offset for offset, key in keys(rig) if key == b"x"] == [29, 37], "33 was aborted, 37 has no end yet"


def test_a_transaction_that_ends_beyond_the_offset_map_does_not_block_cleaning() -> None:
    many = batch_of(3, [(b"%d" % n, b"") for n in range(60)])
    rig = CleaningRig(
        MemoryFiles(),
        [[batch_of(0, [(b"a", b"1"), (b"a", b"2")]), within(2, b"b", 1)], [many, marker(63, COMMIT, 1)]],
    )
    done = rig.clean(map_bytes=TINY_MAP, map_load=0.05)
    assert done.end_offset == 3
    assert keys(rig)[:2] == [(1, b"a"), (2, b"b")]


# -- what is broken


@pytest.mark.parametrize("position", [30, 70])
def test_a_flipped_bit_ends_the_round_and_nothing_is_written(position: int) -> None:
    rig = CleaningRig(MemoryFiles(), [[batch_of(0, [(b"a", b"1"), (b"a", b"2")])]])
    content = bytearray(rig.read(0))
    content[position] ^= 4
    rig.write(0, LOG_SUFFIX, bytes(content))
    with pytest.raises(CorruptData):
        rig.clean()
    assert rig.files.list(DIRECTORY) == [f"{0:020d}.log"]


@pytest.mark.parametrize("cut", [1, 50])
def test_a_batch_that_is_not_whole_ends_the_round(cut: int) -> None:
    rig = CleaningRig(MemoryFiles(), [[batch_of(0, [(b"a", b"1")]), batch_of(1, [(b"a", b"2")])]])
    rig.write(0, LOG_SUFFIX, rig.read(0)[:-cut])
    with pytest.raises(CorruptData):
        rig.clean()


def test_a_segment_that_vanishes_raises_file_not_found() -> None:
    rig = CleaningRig(MemoryFiles(), [[batch_of(0, [(b"a", b"1")])], [batch_of(1, [(b"a", b"2")])]])
    run = CleanerRound(rig.files, rig.job(), lambda size: None).run()
    rig.files.unlink(f"{DIRECTORY}/{1:020d}.log")
    with pytest.raises(FileNotFoundError):
        next(run)


@pytest.mark.parametrize("change", [(0, 1), (16, 1), (24, 0x80)], ids=["offset", "magic", "last offset"])
def test_an_impossible_batch_header_raises_corrupt_data(change: tuple[int, int]) -> None:
    position, bits = change
    rig = CleaningRig(MemoryFiles(), [[batch_of(0, [(b"a", b"1"), (b"a", b"2")])]])
    content = bytearray(rig.read(0))
    content[position] ^= bits
    rig.write(0, LOG_SUFFIX, with_crc(bytes(content)))
    with pytest.raises(CorruptData):
        rig.clean()


@pytest.mark.slow
@settings(max_examples=examples(15), deadline=None)
@given(BATCHES, st.data())
def test_any_batch_with_a_valid_checksum_is_cleaned_or_rejected(batches: list[Batch], data: st.DataObject) -> None:
    rig = rig_of(batches)
    base = data.draw(st.sampled_from(rig.bases()))
    stored = [bytearray(batch.data()) for batch in read_batches(rig.read(base))]
    broken = data.draw(st.sampled_from(stored))
    for _ in range(data.draw(st.integers(1, 4))):
        # The length stays, so that what follows is found.
        position = data.draw(st.one_of(st.integers(0, 7), st.integers(17, len(broken) - 1)))
        broken[position] = data.draw(st.integers(0, 255))
    rig.write(base, LOG_SUFFIX, b"".join(with_crc(bytes(each)) for each in stored))
    for now_ms in (NOW, NOW + DAY):
        try:
            rig.clean(now_ms=now_ms)
        except CorruptData:
            return
        for batch in rig.batches():
            assert batch.is_intact()

"""Cleaning one batch: what stays of its records, and of its header."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import CorruptData
from moldau.core.log.cleaner.batch_filter import (
    CleanedBatch,
    CleaningParams,
    LastRecord,
    clean_batch,
    decompressed_records,
    empty_batch,
    index_batch,
    track_transactions,
)
from moldau.core.log.cleaner.offset_map import OffsetMap
from moldau.core.log.cleaner.record_scan import CHUNK_RECORDS
from moldau.core.log.cleaner.transaction_metadata import ABORT, COMMIT, CleanedTransactionMetadata
from moldau.core.log.producer_state.transaction_index import AbortedTransaction
from moldau.core.protocol.batch import (
    APPEND_TIME,
    CODEC_MASK,
    DELETE_HORIZON,
    HEADER,
    ProducerSequence,
    Record,
    RecordBatch,
    build_batch,
)
from tests.support.log.cleaning_rig import DAY, NOW, Pair, batch_of
from tests.support.log.log_batches import with_crc

RULES = CleaningParams(NOW, DAY, 1 << 40, {}, 1 << 20)
CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
PRODUCER = ProducerSequence(7, 3, 40)


def known(latest: dict[bytes, int], upto: int = 1 << 30) -> OffsetMap:
    found = OffsetMap(1 << 20, 0.9, 2000)
    for key, offset in latest.items():
        found.put([key], [0], offset, 0)
    found.latest = upto
    return found


def cleaned(
    batch: bytes,
    latest: dict[bytes, int],
    rules: CleaningParams = RULES,
    transactions: CleanedTransactionMetadata | None = None,
    upto: int = 1 << 30,
) -> CleanedBatch:
    return clean_batch(
        batch, HEADER.unpack_from(batch), known(latest, upto), transactions or CleanedTransactionMetadata([]), rules
    )


def pairs(content: bytes) -> list[tuple[int, bytes | None, bytes | None]]:
    return [(record.offset, record.key, record.value) for record in RecordBatch(content).records()]


THREE: list[Pair] = [(b"a", b"1"), (b"b", b"2"), (b"a", b"3")]


def test_a_batch_of_newest_records_stays_byte_for_byte() -> None:
    batch = batch_of(10, THREE[1:])
    assert cleaned(batch, {b"b": 10, b"a": 11}).content is batch


@pytest.mark.parametrize("compression", CODECS)
def test_obsolete_records_are_cut_out_and_everything_else_is_as_it_was(compression: str) -> None:
    batch = batch_of(100, THREE, compression=compression, producer=PRODUCER, leader_epoch=5)
    result = cleaned(batch, {b"a": 102, b"b": 101})
    left = RecordBatch(result.content)
    assert left.is_intact()
    assert list(left.records()) == list(RecordBatch(batch).records())[1:]
    assert (left.base_offset, left.last_offset, left.epoch) == (100, 102, 5)
    assert (left.producer_id, left.producer_epoch, left.base_sequence) == PRODUCER
    assert (left.codec, left.count) == (RecordBatch(batch).codec, 2)
    assert (result.kept, result.read) == (2, 3)


def test_the_newest_timestamp_is_that_of_the_records_left() -> None:
    batch = batch_of(0, THREE, timestamp=NOW, step_ms=-5)
    result = cleaned(batch, {b"a": 2, b"b": 1})
    assert result.max_timestamp == RecordBatch(result.content).max_timestamp == NOW - 5
    assert [record.timestamp for record in RecordBatch(result.content).records()] == [NOW - 5, NOW - 10]


def test_the_brokers_timestamp_stays() -> None:
    plain = bytearray(batch_of(0, THREE))
    plain[22] |= APPEND_TIME
    plain[35:43] = (NOW + 77).to_bytes(8, "big")
    batch = with_crc(bytes(plain))
    left = RecordBatch(cleaned(batch, {b"a": 2, b"b": 1}).content)
    assert left.is_append_time
    assert [record.timestamp for record in left.records()] == [NOW + 77, NOW + 77]


def test_nothing_is_left_of_a_batch_of_obsolete_records() -> None:
    assert cleaned(batch_of(0, THREE), {b"a": 10, b"b": 11}).content == b""


def test_records_without_a_key_go() -> None:
    assert pairs(cleaned(batch_of(0, [(None, b"x"), (b"a", b"y")]), {b"a": 1}).content) == [(1, b"a", b"y")]


def test_records_beyond_the_map_stay() -> None:
    batch = batch_of(10, [(b"a", b"1"), (b"a", b"2"), (None, b"3")])
    assert pairs(cleaned(batch, {b"a": 11}, upto=10).content) == [(11, b"a", b"2"), (12, None, b"3")]


# -- what producers need


def test_the_last_batch_of_a_producer_is_kept_even_if_empty() -> None:
    batch = batch_of(20, THREE, producer=PRODUCER, compression="zstd")
    rules = RULES._replace(producers={7: LastRecord(22, 3)})
    left = RecordBatch(cleaned(batch, {b"a": 90, b"b": 91}, rules).content)
    assert left.is_intact()
    assert (left.base_offset, left.last_offset, left.count, left.codec) == (20, 22, 0, 0)
    assert (left.producer_id, left.producer_epoch, left.base_sequence) == PRODUCER
    assert left.max_timestamp == NOW + 2
    assert list(left.records()) == []
    older = RULES._replace(producers={7: LastRecord(30, 3), 8: LastRecord(22, 3)})
    assert cleaned(batch, {b"a": 90, b"b": 91}, older).content == b""


def test_an_emptied_batch_goes_once_its_producer_has_a_newer_one() -> None:
    batch = batch_of(20, THREE, producer=PRODUCER, compression="gzip")
    empty = empty_batch(HEADER.unpack_from(batch))
    assert cleaned(empty, {}).content == b""
    assert cleaned(empty, {}, RULES._replace(producers={7: LastRecord(22, 3)})).content == empty


def test_the_last_batch_of_the_round_stays() -> None:
    batch = batch_of(20, THREE)
    left = RecordBatch(cleaned(batch, {b"a": 90, b"b": 91}, RULES._replace(upto=23)).content)
    assert (left.last_offset, left.count) == (22, 0)


# -- tombstones


GONE: list[Pair] = [(b"a", b"1"), (b"b", None)]


@pytest.mark.parametrize("compression", CODECS)
def test_a_tombstone_gets_its_delete_horizon_at_the_first_cleaning(compression: str) -> None:
    batch = batch_of(10, GONE, compression=compression)
    result = cleaned(batch, {b"a": 10, b"b": 11})
    left = RecordBatch(result.content)
    assert left.is_intact()
    assert left.attributes & DELETE_HORIZON
    assert left.attributes & CODEC_MASK == RecordBatch(batch).codec
    assert left.base_timestamp == NOW + DAY
    assert list(left.records()) == list(RecordBatch(batch).records())
    assert left.max_timestamp == result.max_timestamp == NOW + 1
    assert cleaned(result.content, {b"a": 10, b"b": 11}).content is result.content


def test_a_tombstone_is_removed_at_its_delete_horizon() -> None:
    batch = cleaned(batch_of(10, GONE), {b"a": 10, b"b": 11}).content
    before = RULES._replace(now_ms=NOW + DAY - 1)
    assert cleaned(batch, {b"a": 10, b"b": 11}, before).content is batch
    after = RULES._replace(now_ms=NOW + DAY)
    left = RecordBatch(cleaned(batch, {b"a": 10, b"b": 11}, after).content)
    assert pairs(left.data().tobytes()) == [(10, b"a", b"1")]
    assert left.base_timestamp == NOW + DAY, "other tombstones of the batch may count from it"
    assert left.attributes & DELETE_HORIZON
    assert left.max_timestamp == NOW


def test_a_tombstone_that_is_not_the_newest_goes_at_once() -> None:
    assert pairs(cleaned(batch_of(10, GONE), {b"a": 10, b"b": 50}).content) == [(10, b"a", b"1")]


def test_a_tombstone_beyond_the_map_does_not_go() -> None:
    batch = cleaned(batch_of(10, GONE), {b"a": 10, b"b": 11}).content
    after = RULES._replace(now_ms=NOW + 2 * DAY)
    assert cleaned(batch, {b"a": 10}, after, upto=10).content is batch


def test_a_horizon_keeps_the_brokers_timestamps() -> None:
    plain = bytearray(batch_of(0, GONE))
    plain[22] |= APPEND_TIME
    plain[35:43] = (NOW + 77).to_bytes(8, "big")
    left = RecordBatch(cleaned(with_crc(bytes(plain)), {b"a": 0, b"b": 1}).content)
    assert [record.timestamp for record in left.records()] == [NOW + 77, NOW + 77]
    assert (left.base_timestamp, left.max_timestamp) == (NOW + DAY, NOW + 77)


def test_tombstones_may_stay_for_ever() -> None:
    left = RecordBatch(cleaned(batch_of(10, GONE), {}, RULES._replace(delete_retention_ms=(1 << 63) - 1)).content)
    assert left.base_timestamp == (1 << 63) - 1
    assert [record.timestamp for record in left.records()] == [NOW, NOW + 1]


@pytest.mark.slow
def test_a_batch_of_more_records_than_are_looked_at_together() -> None:
    count = 2 * CHUNK_RECORDS + 7
    batch = batch_of(0, [(b"%d" % (n % 1000), b"" if n % 3 else None) for n in range(count)], compression="zstd")
    newest = {b"%d" % (n % 1000): n for n in range(count)}
    result = cleaned(batch, newest)
    left = RecordBatch(result.content)
    assert left.is_intact()
    assert [record.offset for record in left.records()] == sorted(newest.values())
    assert result.kept == left.count == 1000
    again = cleaned(result.content, newest, RULES._replace(now_ms=NOW + DAY))
    assert [record.offset for record in RecordBatch(again.content).records()] == sorted(
        offset for offset in newest.values() if offset % 3
    )


# -- transactions


def marker(offset: int, kind: int) -> bytes:
    record = Record(offset, NOW, b"\0\0" + kind.to_bytes(2, "big"), b"\0" * 6)
    return build_batch(
        [record], base_offset=offset, control=True, transactional=True, producer=ProducerSequence(7, 3, -1)
    )


def written(offset: int) -> bytes:
    return batch_of(offset, THREE, producer=PRODUCER, transactional=True)


ABORTED = AbortedTransaction(first_offset=10, producer_id=7, last_offset=13, last_stable_offset=10)


def test_aborted_records_go_at_once() -> None:
    state = CleanedTransactionMetadata([ABORTED])
    assert cleaned(written(10), {}, transactions=state).content == b""
    stays = RULES._replace(producers={7: LastRecord(12, 3)})
    left = RecordBatch(cleaned(written(10), {}, stays, CleanedTransactionMetadata([ABORTED])).content)
    assert (left.count, left.is_transactional) == (0, True)


def test_a_marker_stays_until_its_records_are_gone_and_then_for_a_while() -> None:
    first = marker(13, ABORT)
    state = CleanedTransactionMetadata([ABORTED])
    cleaned(written(10), {}, transactions=state)
    assert cleaned(first, {}, transactions=state).content is first

    second = cleaned(first, {}, transactions=CleanedTransactionMetadata([ABORTED])).content
    left = RecordBatch(second)
    assert left.is_intact()
    assert left.is_control
    assert left.attributes & DELETE_HORIZON
    assert left.base_timestamp == NOW + DAY
    assert list(left.records()) == list(RecordBatch(first).records())
    assert cleaned(second, {}, transactions=CleanedTransactionMetadata([])).content is second
    assert cleaned(second, {}, RULES._replace(now_ms=NOW + DAY), CleanedTransactionMetadata([])).content == b""


def test_the_last_marker_of_a_producer_is_kept() -> None:
    first = marker(13, COMMIT)
    rules = RULES._replace(producers={7: LastRecord(-1, 3)}, now_ms=NOW + DAY)
    with_horizon = cleaned(first, {}).content
    left = RecordBatch(cleaned(with_horizon, {}, rules).content)
    assert (left.count, left.is_control, left.producer_epoch) == (0, True, 3)
    assert cleaned(left.data().tobytes(), {}, RULES).content == b"", "an emptied marker is not needed for itself"


def test_a_producer_that_only_commits_offsets_keeps_one_expired_marker() -> None:
    rules = RULES._replace(producers={7: LastRecord(-1, 3)}, now_ms=NOW + DAY)
    expired = [cleaned(marker(offset, COMMIT), {}).content for offset in (13, 14, 15)]
    expired[2] = cleaned(expired[2], {}, rules).content  # as an earlier release has left it
    state = CleanedTransactionMetadata([])
    assert [bool(cleaned(batch, {}, rules, state).content) for batch in expired] == [True, False, False]


def test_an_expired_marker_stays_while_a_replica_is_out_of_sync() -> None:
    with_horizon = cleaned(marker(13, COMMIT), {}).content
    later = RULES._replace(now_ms=NOW + DAY)
    assert cleaned(with_horizon, {}, later._replace(keeps_deletions=True)).content == with_horizon
    assert cleaned(with_horizon, {}, later).content == b""


def test_committed_records_are_cleaned_as_others() -> None:
    state = CleanedTransactionMetadata([])
    assert pairs(cleaned(written(10), {b"a": 12, b"b": 11}, transactions=state).content) == [
        (11, b"b", b"2"),
        (12, b"a", b"3"),
    ]
    commit = marker(13, COMMIT)
    assert cleaned(commit, {}, transactions=state).content is commit


# -- the map


def test_keys_are_put_into_the_map_but_for_those_of_aborted_transactions() -> None:
    found = OffsetMap(1 << 20, 0.9, 100)
    state = CleanedTransactionMetadata([ABORTED])
    for batch in (batch_of(0, THREE, compression="lz4"), written(10), marker(13, ABORT)):
        assert index_batch(
            batch, header=HEADER.unpack_from(batch), offset_map=found, transactions=state, start=0, max_bytes=1 << 20
        )
    assert found.latest == 13
    assert found.count == 2
    assert cleaned(batch_of(0, THREE), {b"a": 2, b"b": 1}).kept == 2


def test_a_batch_the_map_has_no_room_for_does_not_count_as_looked_at() -> None:
    found = OffsetMap(1 << 20, 0.001, 1)
    assert found.capacity == 1
    batch = batch_of(0, THREE)
    assert not index_batch(
        batch,
        header=HEADER.unpack_from(batch),
        offset_map=found,
        transactions=CleanedTransactionMetadata([]),
        start=0,
        max_bytes=1 << 20,
    )
    assert found.latest == -1


def test_track_transactions_is_true_only_for_transactional_batches() -> None:
    state = CleanedTransactionMetadata([ABORTED])
    for batch, expected in ((batch_of(0, THREE), False), (written(10), True), (marker(13, ABORT), True)):
        assert track_transactions(batch, HEADER.unpack_from(batch), state, 1 << 20) is expected
    assert state.first_open is None


# -- broken bytes


def test_a_flipped_bit_is_never_given_a_new_checksum() -> None:
    batch = bytearray(batch_of(0, THREE))
    batch[-3] ^= 1
    with pytest.raises(CorruptData):
        cleaned(bytes(batch), {b"a": 2, b"b": 1})
    with pytest.raises(CorruptData):
        decompressed_records(bytes(batch), HEADER.unpack_from(batch), 1 << 20)


def test_content_that_unpacks_to_too_much_is_refused() -> None:
    batch = batch_of(0, [(b"a", bytes(100_000))], compression="zstd")
    with pytest.raises(CorruptData):
        decompressed_records(batch, HEADER.unpack_from(batch), 50_000)

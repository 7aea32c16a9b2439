"""A table of batches gives the same batches, records and errors as a list."""

from random import Random

import pytest
import zstandard

from moldau.client.consumer.bulk_reader import FetchedPartition
from moldau.client.consumer.fetched_batches import concatenated, listed_batches, without_markers
from moldau.core.base.errors import CorruptData
from moldau.core.protocol.batch import (
    APPEND_TIME,
    CRC_FROM,
    HEADER_SIZE,
    LENGTH_FROM,
    Record,
    build_batch,
    with_checksum,
)
from moldau.core.protocol.compression import MAX_DECOMPRESSED
from moldau.streams.columnar import batch_table, decompression
from moldau.streams.columnar.batch_table import BatchTable, indexed_batches, running_counts, total_size
from moldau.streams.columnar.decompression import decompressed
from moldau.streams.columnar.records import columns, merged_columns
from tests.streams.columnar.test_records import content, part
from tests.support.scale import seed_range

pytestmark = pytest.mark.slow
SEEDS = seed_range("batch_table_seeds", test=3, prove=300)


@pytest.fixture(autouse=True)
def _tables_for_few_batches(monkeypatch):
    monkeypatch.setattr(batch_table, "BATCHES_MIN", 1)


def random_batch(dice, offset, codecs=("none", "none", "lz4", "lz4", "zstd", "snappy", "gzip")):
    records = []
    for number in range(dice.randint(1, 3)):
        value = dice.randbytes(dice.choice([0, 1, 7, 40, 300])) * dice.choice([1, 1, 2, 9, 300])
        headers = [("name", dice.choice([None, b"text"]))] * dice.choice([0, 0, 1, 70])
        records.append(Record(offset + number, dice.randint(-1, 1 << 42), None, value, headers))
    batch = build_batch(records, base_offset=offset, compression=dice.choice(codecs), control=dice.random() < 0.1)
    head = bytearray(batch[:HEADER_SIZE])
    head[CRC_FROM + 1] |= dice.choice([0, APPEND_TIME])
    return bytearray(with_checksum(bytes(head), batch[HEADER_SIZE:]))


def outcome(function, *arguments):
    try:
        return function(*arguments)
    except CorruptData as error:
        return str(error)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_table_has_the_records_of_a_list(seed):
    dice = Random(seed)
    data = bytearray().join(random_batch(dice, (1 << 40) + 3 * number) for number in range(60))[:-5]
    listed = listed_batches(data)

    def decoded(batches, *, uses_kernels):
        runs = [without_markers(batches), listed[:2], batches[:0], concatenated(batches[3:9], batches[20:])]
        runs.append(concatenated(batches[:4], listed[7:11]))
        parts = [
            FetchedPartition(topic="t", partition=number, position=(1 << 40) + 1, next_position=0, batches=run, end=0)
            for number, run in enumerate(runs)
        ]
        records, partitions = merged_columns(parts, uses_kernels=uses_kernels)
        return content(records), partitions.tolist(), running_counts(batches), total_size(batches), batches[-1].crc

    table = indexed_batches(data)
    assert isinstance(table, BatchTable)
    assert decoded(table, uses_kernels=True) == decoded(listed, uses_kernels=False)


@pytest.mark.parametrize("seed", SEEDS)
def test_damage_is_reported_as_for_a_list(seed):
    dice = Random(seed)

    def checksums(parse, data):
        return [batch.crc for batch in parse(data)]

    for _ in range(200):
        damaged = random_batch(dice, 3, ["none"])
        damaged[dice.randrange(dice.choice([HEADER_SIZE, len(damaged)]))] ^= 1 << dice.randrange(8)
        data = random_batch(dice, 0) + damaged + random_batch(dice, 6)
        assert outcome(checksums, indexed_batches, data) == outcome(checksums, listed_batches, data)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("codec", ["lz4", "zstd"])
def test_damaged_data_is_unpacked_as_by_the_general_codec(codec, seed):
    dice = Random(seed)

    def unpacked(batches):
        return decompressed([batches])[0].tobytes()

    for _ in range(300):
        batch = random_batch(dice, 0, [codec])
        batch[dice.randrange(HEADER_SIZE, len(batch))] ^= 1 << dice.randrange(8)
        data = bytearray(with_checksum(bytes(batch[:HEADER_SIZE]), bytes(batch[HEADER_SIZE:])))
        assert outcome(unpacked, indexed_batches(data)) == outcome(unpacked, listed_batches(data))


def test_unusual_zstd_frames_are_unpacked_as_by_the_general_codec():
    batch = build_batch([Record(offset=0, timestamp=0, key=None, value=b"value" * 20)], compression="zstd")
    frame = batch[HEADER_SIZE:]
    without_size = zstandard.ZstdCompressor(write_content_size=False).compress
    too_large = without_size(bytes(MAX_DECOMPRESSED + 1))

    def unpacked(batches):
        data, ends = decompressed([batches])
        return data.tobytes(), ends.tolist()

    for body in b"", frame[:-1], frame + b"x", frame * 2, without_size(bytes(1 << 20)), too_large:
        length = (HEADER_SIZE - LENGTH_FROM + len(body)).to_bytes(4)
        data = bytearray(batch + with_checksum(batch[:8] + length + batch[LENGTH_FROM:HEADER_SIZE], body) + batch)
        assert outcome(unpacked, indexed_batches(data)) == outcome(unpacked, listed_batches(data))


@pytest.mark.parametrize("codec", ["none", "lz4", "zstd"])
def test_small_batches_need_no_call_each(codec, monkeypatch):
    monkeypatch.delattr(decompression._Output, "_append_records")
    table = indexed_batches(
        bytearray(build_batch([Record(offset=0, timestamp=0, key=None, value=b"value" * 20)], compression=codec) * 9)
    )
    assert (
        columns(FetchedPartition(topic="t", partition=0, position=0, next_position=1, batches=table, end=1)).values
        == [b"value" * 20] * 9
    )


def test_without_numba_the_batches_are_listed(monkeypatch):
    monkeypatch.setattr(batch_table, "load_kernels", lambda _: None)
    assert [batch.base_offset for batch in indexed_batches(random_batch(Random(0), 7))] == [7]


@pytest.mark.parametrize("others", [0, 3, 70])
def test_a_header_is_found_by_its_name(others):
    headers = [[], [("wanter", b"wanted")], [("other", None)] * others + [("wanted", b"")]]
    records = columns(
        part([[Record(offset=0, timestamp=0, key=None, value=b"wanted", headers=own) for own in headers]])
    )
    assert records.may_have_header("wanted")
    assert not records.slice(0, 2).may_have_header("wanted")

"""Small changes become valid record batches of bounded size."""

import random

import pytest

from moldau.core.protocol.batch import read_batches
from moldau.streams.runtime.writing.changelog_buffer import ChangelogBuffer


@pytest.mark.parametrize("compression", ["none", "lz4", "zstd"])
def test_batches_hold_all_records_in_order_and_report_each_callers_last_offset(compression):
    dice = random.Random(compression)
    buffer = ChangelogBuffer(2000, compression)
    reported = [[], []]
    expected = {}
    records = []
    for _ in range(60):
        keys = [dice.randbytes(dice.randrange(5)) for _ in range(dice.randint(1, 9))]
        values = dice.choices([None, b"", b"x" * 300, b"y" * 3000], [5, 5, 5, 1], k=len(keys))
        caller = dice.choice([0, 1, None])
        buffer.add(("log", 3), keys, values, None if caller is None else reported[caller].append)
        records += zip(keys, values, strict=True)
        expected[caller] = len(records)
    assert [record[1:3] for record in buffer.records()] == records
    count = 0
    for outgoing in buffer.batches["log", 3]:
        data = outgoing.with_producer((7, 1, count))
        (batch,) = read_batches(data)
        assert (batch.producer_id, batch.base_sequence, batch.count) == (7, count, outgoing.records)
        assert len(data) <= 2000 or batch.count == 1
        count += batch.count
        if outgoing.written:
            outgoing.written(count)
    assert [offsets[-1] for offsets in reported] == [expected[0], expected[1]]

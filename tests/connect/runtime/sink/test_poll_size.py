"""Polls grow only for a sink that is fast, has a backlog, and has no configured size."""

import pytest
from confluent_kafka import Message

from moldau.connect.runtime.sink.poll_size import PollSize

FAST = (5000, 0.02)
SLOW = (5000, 2.0)
NOT_ROWS = (0, 0.02)
SMALL = (10, 0.02)
SMALL_AND_SLOW = (10, 2.0)


@pytest.mark.parametrize(
    ("configured", "batches", "records"),
    [
        (None, [FAST], 5000),
        (None, [FAST] * 3, 20_000),
        (None, [FAST] * 3 + [SLOW, FAST], 5000),
        (None, [FAST] * 3 + [NOT_ROWS], 5000),
        (None, [SMALL] * 3, 5000),
        (None, [FAST] * 3 + [SMALL], 20_000),
        (None, [FAST] * 3 + [SMALL_AND_SLOW], 5000),
        (5000, [FAST] * 3, 5000),
    ],
)
def test_the_size_follows_the_last_batches(configured, batches, records):
    size = PollSize(configured)
    for rows, seconds in batches:
        size.note_batch(rows, seconds)
    assert size.records == records


@pytest.mark.parametrize(
    ("configured", "small", "large", "records"),
    [
        (None, 30_000, 0, 20_000),
        (None, 7000, 0, 7000),
        (None, 5000, 20_000, 10_000),
        (7000, 0, 9000, 7000),
        (1, 9, 0, 1),
    ],
)
@pytest.mark.parametrize("in_small_reads", [False, True])
def test_a_batch_stops_growing_where_its_records_become_large(configured, small, large, records, in_small_reads):
    size = PollSize(configured)
    for _ in range(3):
        size.note_batch(*FAST)
    backlog = [Message(value=None)] * small + [Message(value=bytes(1000))] * large
    messages = backlog[:1]
    for count in size.steps(messages, in_small_reads=in_small_reads):
        messages += backlog[len(messages) :][:count]
    assert len(messages) == records


def test_batches_stay_small_for_a_while_after_a_bad_record():
    size = PollSize(None)
    sizes = []
    for skipped in [0] * 3 + [1] * 101:
        size.note_batch(*FAST, skipped)
        sizes.append(size.records)
    assert sizes[2:] == [20_000, *[5000] * 100, 20_000]

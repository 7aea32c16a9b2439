"""Polls grow only for a sink that is fast, has a backlog, and has no configured size."""

import pytest

from moldau.connect.runtime.sink.poll_size import PollSize

FAST, SLOW, NOT_ROWS = (5000, 0.02), (5000, 2.0), (0, 0.02)


@pytest.mark.parametrize(
    ("configured", "batches", "records"),
    [
        (None, [FAST], 5000),
        (None, [FAST] * 3, 20_000),
        (None, [FAST] * 3 + [SLOW, FAST], 5000),
        (None, [FAST] * 3 + [NOT_ROWS], 5000),
        (5000, [FAST] * 3, 5000),
    ],
)
def test_the_size_follows_the_last_batches(configured, batches, records):
    size = PollSize(configured)
    for rows, seconds in batches:
        size.note_batch(rows, seconds)
    assert size.records == records

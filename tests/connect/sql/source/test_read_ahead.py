"""Rows that are kept beyond a batch: how many, and where they may be cut."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from moldau.connect.sql.source.read_ahead import ReadAheadBuffer


@given(st.lists(st.integers(0, 5), max_size=40).map(sorted), st.integers(1, 7), st.booleans())
def test_all_rows_come_in_order_and_those_of_one_time_together(times: list[int], batch: int, together: bool) -> None:
    ahead = ReadAheadBuffer(batch, together=together)
    rows = [(number, time) for number, time in enumerate(times)]
    ahead.put(rows)
    taken = []
    while ahead:
        taken.append(ahead.take(batch))
        assert taken[-1]
    assert [row for some in taken for row in some] == rows
    for some in taken:
        assert len(some) <= batch or (together and len({time for _, time in some}) == 1)
    if together:
        assert sum(len({time for _, time in some}) for some in taken) == len(set(times))


def test_the_read_ahead_limit_follows_the_row_size() -> None:
    small = ReadAheadBuffer(10)
    large = ReadAheadBuffer(10)
    for _ in range(20):
        small.put([(1, "x")] * 10)
        small.raise_limit()
        large.put([(1, "x" * 1_000_000)] * 10)
        large.raise_limit()
    assert 100_000 < small.limit < 1_000_000
    assert 10 < large.limit < 100


def test_cleared_rows_are_not_taken() -> None:
    ahead = ReadAheadBuffer(2)
    ahead.put([(1,), (2,)])
    ahead.clear()
    assert not ahead
    assert list(ahead.take(2)) == []

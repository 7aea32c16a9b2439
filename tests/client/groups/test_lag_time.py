"""The time of the record at an offset, found by questions for offsets by time."""

from __future__ import annotations

from collections.abc import Mapping

from hypothesis import example, given, settings
from hypothesis import strategies as st

from moldau.client.admin.offsets import OffsetAndTimestamp
from moldau.client.groups.lag_time import PRECISE_MS, PRECISION, ROUNDS_MAX, PartitionKey, record_times
from tests.support.scale import examples

NOW_MS = 1_800_000_000_000


class Logs:
    """Partitions of one topic: each a list of (offset, timestamp), as a broker searches them."""

    def __init__(self, *logs: list[tuple[int, int]]) -> None:
        self.logs = logs
        self.rounds = 0

    def ask(self, times: Mapping[PartitionKey, int]) -> dict[PartitionKey, OffsetAndTimestamp]:
        self.rounds += 1
        return {key: self._first(self.logs[key[1]], ms) for key, ms in times.items() if key[1] < len(self.logs)}

    @staticmethod
    def _first(log: list[tuple[int, int]], ms: int) -> OffsetAndTimestamp:
        return next(
            (OffsetAndTimestamp(offset, time) for offset, time in log if time >= ms), OffsetAndTimestamp(-1, -1)
        )


ages = st.one_of(st.integers(0, 10_000), st.integers(0, 100 * 86_400_000), st.integers(0, NOW_MS))


@settings(max_examples=examples(15))
@given(st.lists(ages, min_size=1, max_size=30), st.integers(0, 29))
@example([0, 1054, 1054], 1)
def test_the_time_of_a_record_is_found_in_bounded_rounds(ages_ms: list[int], position: int) -> None:
    times = [NOW_MS - age_ms for age_ms in sorted(ages_ms, reverse=True)]
    position = min(position, len(times) - 1)
    logs = Logs(list(enumerate(times)))
    found = record_times(logs.ask, {("t", 0): position}, NOW_MS)["t", 0]
    assert abs(found - times[position]) <= PRECISE_MS + PRECISION * (NOW_MS - times[position]) + 1
    assert logs.rounds <= ROUNDS_MAX


def test_a_compacted_record_gets_the_time_of_a_neighbour() -> None:
    times = [(0, NOW_MS - 900_000), (9, NOW_MS - 300_000)]
    assert record_times(Logs(times[1:]).ask, {("t", 0): 5}, NOW_MS) == {("t", 0): NOW_MS - 300_000}
    assert record_times(Logs(times).ask, {("t", 0): 5}, NOW_MS) == {("t", 0): NOW_MS - 900_000}


def test_many_partitions_share_the_rounds() -> None:
    logs = Logs(*[[(each, NOW_MS - 60_000 * (100 - each)) for each in range(100)] for _ in range(50)])
    found = record_times(logs.ask, {("t", each): each for each in range(50)}, NOW_MS)
    for each in range(50):
        age_ms = 60_000 * (100 - each)
        assert abs(NOW_MS - found["t", each] - age_ms) <= PRECISION * age_ms
    assert logs.rounds <= ROUNDS_MAX


def test_a_partition_that_does_not_answer_is_left_out() -> None:
    assert record_times(Logs([(0, NOW_MS)]).ask, {("t", 0): 0, ("t", 1): 0}, NOW_MS) == {("t", 0): NOW_MS}


def test_a_position_behind_the_last_record_is_as_old_as_that() -> None:
    found = record_times(Logs([(0, NOW_MS - 5000)]).ask, {("t", 0): 1}, NOW_MS)
    assert abs(found["t", 0] - (NOW_MS - 5000)) <= PRECISE_MS

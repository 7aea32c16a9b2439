"""Counting: every line once, whoever delivers it how often, across restarts."""

from __future__ import annotations

from collections import Counter

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from moldau.cli.quickstart import line_counts
from moldau.cli.quickstart.line_counts import LineCounts, LineRecord
from moldau.connect.files.positions import position_header
from tests.support.scale import examples


def record(key: str, text: bytes, at: int = 0) -> LineRecord:
    return key, text, position_header(f"1-{key}-1-0", at, at + len(text) + 1), 60_000


def test_lines_are_counted_by_source_severity_and_minute() -> None:
    state = LineCounts()
    state.count(0, 0, record("a", b"2026-11-24T14:49:00Z ERROR x"))
    state.count(0, 1, record("a", b"2026-11-24T14:49:59Z ERROR x"))
    state.count(1, 0, record("b", b"hello"))
    assert state.totals == {"a": {"error": 2}, "b": {"plain": 1}}
    assert state.run == state.totals
    assert {source: list(minutes.values()) for source, minutes in state.minutes.items()} == {
        "a": [{"error": 2}],
        "b": [{"plain": 1}],
    }
    assert list(state.minutes["b"]) == [1]
    assert (state.counted, state.caught_up, state.repeated) == (3, 0, 0)


def test_lines_of_earlier_runs_are_counted_as_catching_up() -> None:
    state = LineCounts(nexts={0: 2})
    state.begin_run({0: 5, 1: 1})
    assert state.backlog() == 4
    for offset in range(2, 7):
        state.count(0, offset, record("a", b"x"))
    assert (state.caught_up, state.counted) == (3, 2)
    assert state.run == {"a": {"plain": 2}}


def test_records_of_other_producers_are_skipped() -> None:
    state = LineCounts()
    state.count(0, 0, ("k", b"v", None, 0))
    assert (state.nexts, state.counted, state.totals) == ({0: 1}, 0, {})


def test_transaction_markers_are_no_backlog() -> None:
    state = LineCounts()
    state.begin_run({0: 2})
    state.count(0, 0, record("a", b"one"))
    state.skip_to(0, 2)
    state.skip_to(0, 0)  # from a member that is further back
    assert (state.backlog(), state.nexts) == (0, {0: 2})


def test_old_minutes_leave_the_state_and_stay_in_the_totals(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(line_counts, "MOST_MINUTES", 3)
    state = LineCounts()
    for minute in range(7):
        state.count(0, minute, ("a", b"x", position_header("1-a-1-0", 0, 2), minute * 60_000))
    assert sorted(state.minutes["a"]) == [4, 5, 6]
    assert state.totals == {"a": {"plain": 7}}


def test_a_saved_state_comes_back_for_its_topic_only() -> None:
    state = LineCounts()
    state.count(3, 7, record("a", b"ERROR x"))
    content = state.encode("cluster", "topic")
    again = LineCounts.decode(content, "cluster", "topic")
    assert (again.nexts, again.totals, again.minutes) == (state.nexts, state.totals, state.minutes)
    assert LineCounts.decode(content, "cluster", "another").nexts == {}
    assert LineCounts.decode(content, "another", "topic").nexts == {}


@pytest.mark.parametrize("content", [b"", b"{}", b"[1]", b'{"cluster_id": 1}'])
def test_an_invalid_state_is_empty(content: bytes) -> None:
    assert LineCounts.decode(content, "", "").nexts == {}


@pytest.mark.slow
@given(st.data())
@settings(deadline=None, max_examples=examples(40))
def test_redelivery_and_restarts_count_nothing_twice(data: st.DataObject) -> None:
    """Records delivered in order from any earlier offset, again and again, with states lost to a crash."""
    lines = [[b"%d-%d" % (partition, n) for n in range(data.draw(st.integers(0, 12)))] for partition in range(3)]
    state = LineCounts()
    saved = LineCounts().encode("c", "t")
    for step in data.draw(st.lists(st.sampled_from(["deliver", "save", "crash"]), max_size=30)):
        if step == "save":
            saved = state.encode("c", "t")
        elif step == "crash":
            state = LineCounts.decode(saved, "c", "t")
        else:
            partition = data.draw(st.integers(0, 2))
            first = data.draw(st.integers(0, state.nexts.get(partition, 0)))
            last = data.draw(st.integers(first, len(lines[partition])))
            deliver(state, partition, lines[partition], first, last)
    for partition in range(3):
        deliver(state, partition, lines[partition], state.nexts.get(partition, 0), len(lines[partition]))
    expected = Counter(f"p{partition}" for partition in range(3) for _ in lines[partition])
    assert {source: sum(found.values()) for source, found in state.totals.items()} == expected


def deliver(state: LineCounts, partition: int, lines: list[bytes], first: int, last: int) -> None:
    for offset in range(first, last):
        state.count(partition, offset, record(f"p{partition}", lines[offset]))

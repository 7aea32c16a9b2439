"""What --to may say, and the plan it makes."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.client.groups.offset_reset import (
    OffsetBounds,
    OffsetChange,
    ResetStrategy,
    ResetTarget,
    parse_target,
    parse_topics,
    plan,
    read_plan,
)

NOW = 1_700_000_000_000


@pytest.mark.parametrize(
    ("text", "target"),
    [
        ("earliest", ResetTarget(ResetStrategy.EARLIEST)),
        ("start", ResetTarget(ResetStrategy.EARLIEST)),
        ("latest", ResetTarget(ResetStrategy.LATEST)),
        ("end", ResetTarget(ResetStrategy.LATEST)),
        ("current", ResetTarget(ResetStrategy.CURRENT)),
        ("17", ResetTarget(ResetStrategy.OFFSET, 17)),
        ("+3", ResetTarget(ResetStrategy.SHIFT, 3)),
        ("-3", ResetTarget(ResetStrategy.SHIFT, -3)),
        ("@1000", ResetTarget(ResetStrategy.TIME, 1000)),
        ("@2023-11-14T22:13:20Z", ResetTarget(ResetStrategy.TIME, NOW)),
        ("-PT1H30M", ResetTarget(ResetStrategy.TIME, NOW - 5_400_000)),
        ("P1DT1S", ResetTarget(ResetStrategy.TIME, NOW - 86_401_000)),
        ("-P1W", ResetTarget(ResetStrategy.TIME, NOW - 604_800_000)),
        ("-P99999999999999999999D", ResetTarget(ResetStrategy.TIME, 0)),
    ],
)
def test_reset_targets_are_parsed_from_names_numbers_and_times(text: str, target: ResetTarget) -> None:
    assert parse_target(text, NOW) == target


@pytest.mark.parametrize("text", ["", "soon", "--3", "+-3", "1.5", "P", "-PT", "P1H", "@", "@never", "\u0663"])
def test_an_invalid_reset_target_is_rejected(text: str) -> None:
    with pytest.raises(ValueError):
        parse_target(text, NOW)


def test_topic_selections_are_merged_and_validated() -> None:
    assert parse_topics(["a", "b:0,2", "b:1"]) == {"a": frozenset(), "b": frozenset({0, 1, 2})}
    for wrong in ("", ":0", "a:", "a:x", "a:-1"):
        with pytest.raises(ValueError, match="TOPIC"):
            parse_topics([wrong])


HELD = {("a", 0): OffsetBounds(10, 20, 15), ("a", 1): OffsetBounds(0, 0)}


@pytest.mark.parametrize(
    ("target", "news"),
    [
        (ResetTarget(ResetStrategy.EARLIEST), [10, 0]),
        (ResetTarget(ResetStrategy.LATEST), [20, 0]),
        (ResetTarget(ResetStrategy.TIME, 5), [15, 0]),
        (ResetTarget(ResetStrategy.OFFSET, 3), [10, 0]),
        (ResetTarget(ResetStrategy.OFFSET, 17), [17, 0]),
        (ResetTarget(ResetStrategy.OFFSET, 99), [20, 0]),
        (ResetTarget(ResetStrategy.CURRENT), [12, 0]),
    ],
)
def test_the_plan_has_the_new_offset_of_each_partition(target: ResetTarget, news: list[int]) -> None:
    steps = plan(target, {("a", 0): 12}, HELD)
    assert [(step.topic, step.partition, step.current) for step in steps] == [("a", 0, 12), ("a", 1, None)]
    assert [step.new for step in steps] == news
    assert (steps[0].change, steps[1].change) == (news[0] - 12, None)


def test_a_move_needs_somewhere_to_start() -> None:
    assert plan(ResetTarget(ResetStrategy.SHIFT, -1), {("a", 0): 12}, {("a", 0): HELD["a", 0]}) == [
        OffsetChange("a", partition=0, current=12, new=11)
    ]
    with pytest.raises(ValueError, match="a-1 has no committed offset"):
        plan(ResetTarget(ResetStrategy.SHIFT, 1), {("a", 0): 12}, HELD)


@given(
    kind=st.sampled_from(ResetStrategy),
    number=st.integers(-100, 100),
    held=st.tuples(st.integers(0, 50), st.integers(0, 50), st.integers(-1, 60)),
    current=st.integers(0, 120),
)
def test_no_step_leaves_the_partition(
    kind: ResetStrategy, number: int, held: tuple[int, int, int], current: int
) -> None:
    bounds = OffsetBounds(held[0], held[0] + held[1], held[2])
    (step,) = plan(ResetTarget(kind, number), {("t", 0): current}, {("t", 0): bounds})
    assert bounds.start <= step.new <= bounds.end


def test_a_plan_file_is_parsed_and_a_bad_line_named() -> None:
    lines = ["# mine", "b,0,5", "", "a, 1, 7", "b,0,6"]
    assert read_plan(lines, {("b", 0): 2}) == [
        OffsetChange("a", partition=1, current=None, new=7),
        OffsetChange("b", partition=0, current=2, new=6),
    ]
    for wrong in ("a,1", "a,x,1", "a,1,-1", "a,²,1"):
        with pytest.raises(ValueError, match="line 1"):
            read_plan([wrong], {})

"""Tables match what the regular expressions of Python match, and hostile ones are refused before they cost anything."""

from __future__ import annotations

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from moldau.core.coordinators.group.regex import automaton
from moldau.core.coordinators.group.regex.automaton import Dfa
from moldau.core.coordinators.group.regex.syntax import DEPTH_MAX, BadPattern, parse

pieces = st.sampled_from(["a", "b", "-", ".", "[ab]", "[^a]", "^", "$", r"\b", r"\B", "()", r"\w"])
patterns = st.recursive(
    pieces,
    lambda inner: st.one_of(
        st.tuples(inner, inner).map("".join),
        st.tuples(inner, inner).map(lambda pair: f"(?:{pair[0]}|{pair[1]})"),
        st.tuples(inner, st.sampled_from(["*", "+", "?", "{2}", "{1,3}", "{2,}", "{0}"])).map(
            lambda pair: f"(?:{pair[0]}){pair[1]}"
        ),
    ),
    max_leaves=8,
)


@given(patterns, st.lists(st.text("ab-._", min_size=1, max_size=7), max_size=20))
def test_the_automaton_matches_the_same_names_as_python_re(pattern: str, names: list[str]) -> None:
    table = Dfa(parse(pattern))
    wanted = re.compile(pattern).fullmatch
    assert [table.matches(name) for name in names] == [wanted(name) is not None for name in names]


@pytest.mark.slow
@pytest.mark.parametrize(
    "pattern",
    [
        "((a{100}){100}){100}",
        "((){1000}){1000}",
        "(a?){1000}",
        ".*a.{20}",
        "a?" * 5_000,
        "(.{1,100}){1,10}",
        "x" * 9_000,
    ],
)
def test_a_pattern_that_is_too_expensive_is_rejected(pattern: str) -> None:
    with pytest.raises(BadPattern, match=r"too many steps|more than"):
        Dfa(parse(pattern))


def test_backtracking_patterns_match_with_bounded_effort(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(automaton, "EFFORT_MAX", 1_000)
    for pattern in ("(a+)+b", "(a|a)*b", "(.*a){5}", "(a*)*"):
        assert not Dfa(parse(pattern)).matches("a" * 249 + "-")


def test_groups_nested_to_the_depth_limit_still_match() -> None:
    table = Dfa(parse("(b" * DEPTH_MAX + "x" + "a|c)*" * DEPTH_MAX))
    assert all(map(table.matches, ["", "c", "bca", "b" * DEPTH_MAX + "x" + "a" * DEPTH_MAX]))
    assert not table.matches("bc")


def test_a_list_of_a_hundred_topics_fits() -> None:
    names = [f"orders-of-region-{number}" for number in range(100)]
    table = Dfa(parse("^(" + "|".join(names) + ")$"))
    assert all(map(table.matches, names))
    assert not table.matches("orders-of-region-100")

"""The table of transitions, whole."""

from __future__ import annotations

import itertools

import pytest

from moldau.core.base.errors import InvariantBroken
from moldau.core.coordinators.group.states import RECORDED, TRANSITIONS, ClassicGroupState, check_transition

EMPTY, PREPARING, COMPLETING, STABLE, DEAD = ClassicGroupState
MOVES = {
    (EMPTY, PREPARING),
    (PREPARING, COMPLETING),
    (PREPARING, EMPTY),
    (COMPLETING, STABLE),
    (COMPLETING, PREPARING),
    (STABLE, PREPARING),
    (EMPTY, DEAD),
    (PREPARING, DEAD),
    (COMPLETING, DEAD),
    (STABLE, DEAD),
}


@pytest.mark.parametrize(("source", "target"), list(itertools.product(ClassicGroupState, ClassicGroupState)))
def test_only_these_moves_are_possible(source: ClassicGroupState, target: ClassicGroupState) -> None:
    if (source, target) in MOVES:
        check_transition("g", source, target)
    else:
        with pytest.raises(InvariantBroken, match="'g'"):
            check_transition("g", source, target)


def test_every_state_has_a_row() -> None:
    assert set(TRANSITIONS) == set(ClassicGroupState)


def test_states_have_their_kafka_names() -> None:
    assert [state.value for state in ClassicGroupState] == [
        "Empty",
        "PreparingRebalance",
        "CompletingRebalance",
        "Stable",
        "Dead",
    ]
    assert {EMPTY, STABLE} == RECORDED

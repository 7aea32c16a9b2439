"""One answer out of others."""

from __future__ import annotations

from moldau.core.base.pending import WEIGHT, Pending
from moldau.core.coordinators.pending_results import ENTRY_WEIGHT, gather_pending, map_pending, with_weight


def test_a_plain_value_is_mapped_at_once() -> None:
    assert map_pending(3, str) == "3"


def test_a_pending_value_is_mapped_when_it_completes() -> None:
    answer: Pending[int] = Pending()
    result = map_pending(answer, str)
    assert isinstance(result, Pending)
    assert not result.done
    answer.complete(3)
    assert result.value == "3"


def test_abandoning_a_derived_result_abandons_its_sources() -> None:
    told: list[str] = []
    answers: list[Pending[int]] = [Pending(lambda: told.append("a")), Pending(lambda: told.append("b"))]
    for result in (map_pending(answers[0], str), gather_pending([answers[1], 1])):
        assert isinstance(result, Pending)
        result.abandon()
    assert told == ["a", "b"]


def test_gather_waits_for_all_results_and_keeps_their_order() -> None:
    first: Pending[int] = Pending()
    last: Pending[int] = Pending()
    result = gather_pending([first, 2, last])
    assert isinstance(result, Pending)
    last.complete(3)
    assert not result.done
    first.complete(1)
    assert result.value == [1, 2, 3]
    assert gather_pending([1, 2]) == [1, 2]
    assert gather_pending([]) == []


def test_the_weight_of_a_pending_response_grows_with_its_entries() -> None:
    assert with_weight(3, 100) == 3
    answer: Pending[int] = Pending()
    assert with_weight(answer, 100) is answer
    assert answer.weight == WEIGHT + 100 * ENTRY_WEIGHT

"""Log directories of replicas are told until the metadata has them."""

from __future__ import annotations

from moldau.core.base.errors import ErrorCode, Refusal
from moldau.core.base.pending import Pending
from moldau.core.server.cluster.directory_assignments import RETRY_MS, DirectoryAssignmentReporter, DirectoryAssignments

ONE = (b"t" * 16, 0)
TWO = (b"t" * 16, 1)
HERE = b"h" * 16
THERE = b"e" * 16
LOST = Refusal(ErrorCode.NOT_CONTROLLER)


class Told:
    """What the metadata is told, answered by the test."""

    def __init__(self) -> None:
        self.now_ms = 0
        self.asked: list[tuple[DirectoryAssignments, Pending[Refusal | bool]]] = []
        self.placements = DirectoryAssignmentReporter(self._assign, lambda call: call(), lambda: self.now_ms)

    def _assign(self, placed: DirectoryAssignments) -> Pending[Refusal | bool]:
        answer: Pending[Refusal | bool] = Pending()
        self.asked.append((placed, answer))
        return answer

    def answer(self, outcome: Refusal | bool) -> DirectoryAssignments:
        placed, answer = self.asked.pop(0)
        answer.complete(outcome)
        return placed

    def wait(self, ms: int) -> None:
        self.now_ms += ms
        self.placements.tick(self.now_ms)


def test_an_uncommitted_assignment_is_sent_again() -> None:
    told = Told()
    told.placements.report({ONE: HERE})
    assert told.answer(LOST) == {ONE: HERE}
    told.wait(RETRY_MS - 1)
    assert told.asked == []
    told.wait(1)
    assert told.answer(True) == {ONE: HERE}
    told.wait(RETRY_MS)
    assert told.asked == []


def test_the_newest_directory_counts() -> None:
    told = Told()
    told.placements.report({ONE: HERE, TWO: HERE})
    told.placements.report({ONE: THERE})
    assert len(told.asked) == 1
    told.answer(LOST)
    told.wait(RETRY_MS)
    assert told.answer(True) == {ONE: THERE, TWO: HERE}


def test_an_assignment_during_a_request_goes_with_the_next_one() -> None:
    told = Told()
    told.placements.report({ONE: HERE})
    told.placements.report({TWO: HERE})
    assert told.answer(True) == {ONE: HERE}
    assert told.answer(True) == {TWO: HERE}
    assert told.asked == []

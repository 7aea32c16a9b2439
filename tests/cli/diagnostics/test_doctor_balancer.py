"""What `moldau doctor` says about the balancer."""

from __future__ import annotations

from moldau.cli.common.errors import Exit
from moldau.cli.diagnostics.doctor_balancer import balancer_results
from moldau.cli.diagnostics.doctor_findings import CheckStatus, exit_code
from tests.support.balancer_status import move, status


def test_imbalance_does_not_change_the_exit_code() -> None:
    (result,) = balancer_results(status(enabled=False, state="off", summary="it would move 1", planned=[move()]))
    assert (result.found, "moldau cluster balancer" in result.hint) == ("off: it would move 1", True)
    assert exit_code([result], strict=True) is Exit.OK


def test_a_pause_problems_and_marks_are_warnings() -> None:
    results = list(balancer_results(status(state="paused", summary="why", problems=["full"], maintenance_nodes=[1, 3])))
    assert {result.status for result in results} == {CheckStatus.WARN}
    assert [result.found for result in results] == [
        "paused: why",
        "full",
        "node 1 is marked for maintenance, although it is running",
        "node 3 is marked for maintenance",
    ]
    assert "`moldau cluster maintenance 3 --end`" in results[-1].hint

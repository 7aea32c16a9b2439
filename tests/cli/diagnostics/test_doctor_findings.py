"""Findings: their form for people, and what they come to."""

from __future__ import annotations

import pytest

from moldau.cli.common.errors import Exit
from moldau.cli.diagnostics.doctor_findings import CheckResult, CheckStatus, check_result, exit_code, lines

FINE = CheckResult("disk", CheckStatus.OK, "large")
POOR = CheckResult("descriptors", CheckStatus.WARN, "few", "allow more")
BROKEN = CheckResult("clock", CheckStatus.FAIL, "stopped", "wind it up")


@pytest.mark.parametrize(
    ("findings", "strict", "code"),
    [
        ([], True, Exit.OK),
        ([FINE, CheckResult("x", CheckStatus.SKIPPED, "?")], True, Exit.OK),
        ([FINE, POOR], False, Exit.OK),
        ([FINE, POOR], True, Exit.CHECK_FAILED),
        ([FINE, BROKEN], False, Exit.CHECK_FAILED),
    ],
)
def test_the_exit_code_follows_the_findings_and_strict(findings: list[CheckResult], strict: bool, code: Exit) -> None:
    assert exit_code(findings, strict=strict) == code


def test_text_output_shows_hints_and_a_summary() -> None:
    assert list(lines([FINE, POOR])) == [
        "ok       disk         large",
        "warn     descriptors  few",
        "                      -> allow more",
        "",
        "1 ok, 1 warn",
    ]


def test_a_hint_comes_with_a_problem_only() -> None:
    assert check_result("a", "b", None, "do") == CheckResult("a", CheckStatus.OK, "b")
    assert check_result("a", "b", CheckStatus.FAIL, "do").row() == {
        "check": "a",
        "status": "fail",
        "found": "b",
        "hint": "do",
    }
    assert FINE.row()["hint"] is None

"""The results of the checks of `moldau doctor`, their text form, and the exit code."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Any

from moldau.cli.common.errors import Exit


class CheckStatus(Enum):
    OK = "ok"
    WARN = "warn"  # works, but could be better
    FAIL = "fail"  # does not work, or will stop working soon
    SKIPPED = "skipped"  # could not be checked


@dataclass(frozen=True, slots=True)
class CheckResult:
    """The result of one check: `found` is what was observed, `hint` the suggested fix, `code` a cluster's fault."""

    check: str
    status: CheckStatus
    found: str
    hint: str = ""
    code: str = ""

    def row(self) -> dict[str, Any]:
        row = {"check": self.check, "status": self.status.value, "found": self.found, "hint": self.hint or None}
        return {**row, "code": self.code} if self.code else row


def check_result(check: str, summary: str, problem: CheckStatus | None, hint: str) -> CheckResult:
    """Return an OK result if `problem` is None, and otherwise a result with that status and the hint."""
    return CheckResult(check, problem, summary, hint) if problem else CheckResult(check, CheckStatus.OK, summary)


def exit_code(findings: Iterable[CheckResult], *, strict: bool) -> Exit:
    """Return CHECK_FAILED if a check failed, and otherwise OK. With `strict`, warnings count as failures."""
    bad = {CheckStatus.FAIL, CheckStatus.WARN} if strict else {CheckStatus.FAIL}
    return Exit.CHECK_FAILED if any(finding.status in bad for finding in findings) else Exit.OK


def lines(findings: Sequence[CheckResult]) -> Iterator[str]:
    """Yield the findings and their hints as lines of text, followed by the count for each status."""
    width = max((len(finding.check) for finding in findings), default=0)
    for finding in findings:
        yield f"{finding.status.value:<7}  {finding.check:<{width}}  {finding.found}"
        if finding.hint:
            yield f"{'':<7}  {'':<{width}}  -> {finding.hint}"
    counts = {status: sum(finding.status is status for finding in findings) for status in CheckStatus}
    yield ""
    yield ", ".join(f"{count} {status.value}" for status, count in counts.items() if count)


def worst_status(*, fails: bool, warns: bool) -> CheckStatus | None:
    """Return the status for a measurement with two thresholds, or None if it has crossed neither."""
    if fails:
        return CheckStatus.FAIL
    return CheckStatus.WARN if warns else None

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
    """The result of one check: `found` is what was observed, `hint` the suggested fix."""

    check: str
    status: CheckStatus
    found: str
    hint: str = ""

    def row(self) -> dict[str, Any]:
        return {"check": self.check, "status": self.status.value, "found": self.found, "hint": self.hint or None}


def check_result(check: str, found: str, problem: CheckStatus | None, hint: str) -> CheckResult:
    """An OK finding if `problem` is None; otherwise one with that status and the hint."""
    return CheckResult(check, CheckStatus.OK, found) if problem is None else CheckResult(check, problem, found, hint)


def exit_code(findings: Iterable[CheckResult], *, strict: bool) -> Exit:
    """CHECK_FAILED if a check failed; with `strict`, also if one warned."""
    bad = {CheckStatus.FAIL, CheckStatus.WARN} if strict else {CheckStatus.FAIL}
    return Exit.CHECK_FAILED if any(each.status in bad for each in findings) else Exit.OK


def lines(findings: Sequence[CheckResult]) -> Iterator[str]:
    """The text form: each finding with its hint, then the count for each status."""
    width = max((len(each.check) for each in findings), default=0)
    for each in findings:
        yield f"{each.status.value:<7}  {each.check:<{width}}  {each.found}"
        if each.hint:
            yield f"{'':<7}  {'':<{width}}  -> {each.hint}"
    counts = {status: sum(each.status is status for each in findings) for status in CheckStatus}
    yield ""
    yield ", ".join(f"{count} {status.value}" for status, count in counts.items() if count)

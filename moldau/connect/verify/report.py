"""Holds the results of `moldau connect verify` for each table. The overall result is the worst of them."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import Any, NamedTuple

from moldau.connect.verify.suspects import Verdict


class Result(StrEnum):
    """The result of a comparison. The members are ordered from worst to best."""

    DIFFERENT = "different"
    NOT_COMPARED = "not compared"  # also used for a table that was compared only in part
    CHANGING = "changing"  # equal, except for rows that changed too often to be compared
    EQUAL = "equal"


class Finding(NamedTuple):
    verdict: Verdict
    key: dict[str, int | str | None]
    columns: Sequence[str]


@dataclass
class TableReport:
    """The result for one table of the sink. `target` is that table's name, or None if it is not known."""

    sources: Sequence[str]
    target: str | None = None
    rows: int = 0  # the number of rows in the source
    findings: list[Finding] = field(default_factory=list)
    unchecked: int = 0  # Counts the keys that differed in the first pass, but were never checked again.
    is_absent: bool = False  # whether the source has rows, and the sink's table does not exist
    problems: list[str] = field(default_factory=list)  # the reasons why the table was not compared completely
    absent_columns: Sequence[str] = ()
    skipped_columns: dict[str, str] = field(default_factory=dict)
    mapped_columns: dict[str, str] = field(default_factory=dict)  # the columns with a lossy or surprising conversion

    def count(self, *verdicts: Verdict) -> int:
        return sum(finding.verdict in verdicts for finding in self.findings)

    @property
    def differences(self) -> int:
        return self.count(Verdict.MISSING, Verdict.EXTRA, Verdict.DIFFERENT)

    @property
    def result(self) -> Result:
        """The overall verdict of comparing a target table with its source tables."""
        if self.differences or self.is_absent:
            return Result.DIFFERENT
        if self.problems or self.unchecked:
            return Result.NOT_COMPARED
        return Result.CHANGING if self.findings else Result.EQUAL

    def as_json(self) -> dict[str, Any]:
        return {
            "sources": list(self.sources),
            "target": self.target,
            "result": self.result.value,
            "rows": self.rows,
            **{verdict.value: self.count(verdict) for verdict in Verdict},
            "unchecked": self.unchecked,
            "target_absent": self.is_absent,
            "problems": self.problems,
            "absent_columns": list(self.absent_columns),
            "skipped_columns": self.skipped_columns,
            "mapped_columns": self.mapped_columns,
            "keys": [
                {"kind": finding.verdict.value, "key": finding.key, "columns": list(finding.columns)}
                for finding in self.findings
            ],
        }


@dataclass
class Report:
    tables: list[TableReport] = field(default_factory=list)
    not_copied: list[str] = field(default_factory=list)  # the captured tables whose records do not reach the sink

    @property
    def result(self) -> Result:
        """The worst result of any table."""
        results = {table.result for table in self.tables}
        return next((result for result in Result if result in results), Result.NOT_COMPARED)

    def as_json(self) -> dict[str, Any]:
        tables = [table.as_json() for table in self.tables]
        return {"result": self.result.value, "tables": tables, "not_copied": self.not_copied}

"""Judges Moldau's outcome of a query against PostgreSQL's, and reduces a query that differs.

Three of the documented differences have a tolerance: the last digits of inexact numerics, the last digits of float
functions and aggregates, and the error of a subexpression that is not evaluated.
"""

from __future__ import annotations

import math
import re
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple

from tests.sql.postgres.comparison.engines import Engine, Outcome
from tests.sql.postgres.comparison.generator import Node, expressions_of, simplifications

_FINAL_ORDER = re.compile(r"(?is)ORDER BY ([^()]|\(([^()]|\([^()]*\))*\))*$")
_INEXACT_NUMERIC = re.compile(r"(?i)/|\b(avg|stddev|var|sqrt|power)\w*\(")
_INEXACT_FLOAT = re.compile(r"(?i)\b(sum|avg|stddev|percentile_cont|ln|log|exp|power|degrees)\(")


class Verdict(Enum):
    SAME = "same result"
    LAST_DIGITS = "other last digits (documented)"
    UNEVALUATED = "failing subexpression not evaluated (documented)"
    BOTH_FAIL = "error in both"
    REJECTED = "error only in Moldau"
    INVALID = "not valid in PostgreSQL"
    MISSING_ERROR = "error only in PostgreSQL"
    NAMES = "other column names"
    TYPES = "other column types"
    VALUES = "other values"


SILENT = (Verdict.MISSING_ERROR, Verdict.NAMES, Verdict.TYPES, Verdict.VALUES)


class Finding(NamedTuple):
    verdict: Verdict
    detail: str = ""


@dataclass
class Comparison:
    """Runs queries in both databases."""

    postgresql: Engine
    moldau: Engine

    def check(self, query: str, zone: str = "UTC") -> Finding:
        return judge(query, self.postgresql(query, zone), self.moldau(query, zone))

    def check_generated(self, query: Node, zone: str) -> Finding:
        """Check a query. A missing error is tolerated if Moldau also fails when it selects the failing part alone."""
        finding = self.check(query.sql, zone)
        if finding.verdict is Verdict.MISSING_ERROR:
            parts = (self.check(expression.sql, zone) for expression in expressions_of(query))
            if Finding(Verdict.BOTH_FAIL, finding.detail) in parts:
                return Finding(Verdict.UNEVALUATED, finding.detail)
        return finding

    def reduce(self, query: Node, zone: str) -> Node:
        """Return the smallest variant of a query that still differs silently."""
        for simpler in simplifications(query):
            if self.check_generated(simpler, zone).verdict in SILENT:
                return self.reduce(simpler, zone)
        return query


def judge(query: str, expected: Outcome, actual: Outcome) -> Finding:
    """Compare two outcomes. The order of the rows counts if the query ends with ORDER BY."""
    if expected.sqlstate.startswith("42"):  # a syntax or type error, so the fault is in the test's query
        return Finding(Verdict.INVALID, expected.error.splitlines()[0])
    if expected.error:
        return Finding(Verdict.BOTH_FAIL if actual.error else Verdict.MISSING_ERROR, expected.error.splitlines()[0])
    if actual.error:
        return Finding(Verdict.REJECTED, actual.error.splitlines()[0])
    if expected.names != actual.names:
        return _difference(Verdict.NAMES, expected.names, actual.names)
    if expected.oids != actual.oids:
        return _difference(Verdict.TYPES, expected.oids, actual.oids)
    if len(expected.rows) != len(actual.rows):
        return _difference(Verdict.VALUES, f"{len(expected.rows)} rows", f"{len(actual.rows)} rows")
    verdict = Verdict.SAME
    for expected_row, actual_row in zip(_ordered(query, expected), _ordered(query, actual), strict=True):
        if _comparable(expected_row) != _comparable(actual_row):
            if not _is_close(query, expected_row, actual_row):
                return _difference(Verdict.VALUES, expected_row, actual_row)
            verdict = Verdict.LAST_DIGITS
    return Finding(verdict)


def _difference(verdict: Verdict, expected: object, actual: object) -> Finding:
    return Finding(verdict, f"PostgreSQL {expected!s:.200}, Moldau {actual!s:.200}")


def _ordered(query: str, outcome: Outcome) -> list[list[Any]]:
    return outcome.rows if _FINAL_ORDER.search(query) else sorted(outcome.rows, key=_comparable)


def _comparable(value: Any) -> tuple[str, Any]:
    """Return a sort key that is equal for equal values. Unlike in Python, NaN equals itself and True is not 1."""
    if isinstance(value, dict):
        return "object", sorted((key, _comparable(member)) for key, member in value.items())
    if isinstance(value, list):
        return "array", list(map(_comparable, value))
    if type(value) in (int, float, Decimal) and value == value:
        return "number", value
    return "other", repr(value)


def _is_close(query: str, expected: Any, actual: Any) -> bool:
    """Return whether two values differ at most in the last digits of a result that the query cannot compute exactly."""
    match expected, actual:
        case list(), list() if len(expected) == len(actual):
            return all(_is_close(query, *pair) for pair in zip(expected, actual, strict=True))
        case Decimal(), Decimal() if _INEXACT_NUMERIC.search(query):
            return abs(expected - actual) <= max(abs(expected) * Decimal("1e-15"), Decimal("1e-20"))
        case float(), float() if _INEXACT_FLOAT.search(query) and math.isfinite(expected):
            return math.isclose(expected, actual, rel_tol=1e-14)
    return _comparable(expected) == _comparable(actual)

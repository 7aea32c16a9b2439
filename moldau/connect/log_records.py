"""Recognizes log records, which are the values that parsers write.

A parser may gain fields in any release, also ones that the user names, so no list of them can be complete. Therefore
a log record is not rejected for a field that its target lacks. The target stores the field if it can. Otherwise the
field is left out, with a warning that names it and a counter.

A log record shows what it is by its fields. Transforms may rename or drop those, so the worker adds `PARSED_HEADER`
where there are any. Whether the record's key is an id is another question, which `log_keys` answers.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Collection, Iterable
from typing import Any

from moldau.connect.parsing.severity import SEVERITIES
from moldau.connect.records import SinkRecord

logger = logging.getLogger("moldau.connect")

PARSED_HEADER = ("moldau.parsed", b"1")
UNPARSED = "unparsed_line"  # the only field of a line of plain data that does not have the format

_WARNED_MAX = 1000
_TARGET_WARNED_MAX = 20  # fields with ids in their names never end


def has_log_fields(value: Any) -> bool:
    """Return whether the value has the fields that every parser writes, or the one that only parsers write."""
    if not isinstance(value, dict):
        return False
    has_time = "timestamp" in value or "@timestamp" in value
    return (has_time and "message" in value and value.get("severity") in SEVERITIES) or "timestamp_missing" in value


def is_log_record(record: SinkRecord) -> bool:
    """Return whether a parser wrote the record's value, whatever transforms have done to it since."""
    return PARSED_HEADER in record.headers or has_log_fields(record.value)


def may_hold_line(fields: Collection[Any]) -> bool:
    """Return whether a value with these fields may have the text of a line, which repeats its other fields.

    This is wider than `has_log_fields` on purpose. It is asked within a chain, whose earlier steps may have removed
    fields, and a wrong "no" would leave a copy of a removed secret in the record.
    """
    if "message" in fields:
        return "severity" in fields or "timestamp" in fields or "file" in fields or "sender" in fields
    return ("severity" in fields and "timestamp" in fields) or UNPARSED in fields


class OmissionWarnings:
    """Warns once about each of the first fields that a target does not get."""

    def __init__(self, advice: str, problem: str = "lacks", effect: str = ", so it is left out") -> None:
        self._effect = effect
        self._problem = problem
        self._advice = advice
        self._warned: set[tuple[str, str]] = set()
        self._by_target: Counter[str] = Counter()

    def warn(self, target: str, fields: Iterable[str]) -> None:
        for field in fields:
            if (target, field) in self._warned or self._is_exhausted(target):
                continue
            self._warned.add((target, field))
            self._by_target[target] += 1
            logger.warning(
                "%s %s the field %.200r of log records%s: %s",
                *(target, self._problem, field, self._effect, self._advice),
            )
            if self._is_exhausted(target):
                logger.warning("%s %s too many fields of log records to name any more", target, self._problem)

    def _is_exhausted(self, target: str) -> bool:
        return len(self._warned) >= _WARNED_MAX or self._by_target[target] >= _TARGET_WARNED_MAX

"""Recognizes log records: the values produced by log parsers.

A sink accepts a log record even if the target lacks some of its fields. Parsers can gain fields in any release, and
users can name their own, so no target can know them all. A field that cannot be stored is left out, with a warning and
a counter.

A log record is recognized by its standard fields. Transforms may rename or drop these fields, so the worker adds
`PARSED_HEADER` if there are transforms. Whether a record's key is an id is a separate question, which the module
`log_keys` decides.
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
UNPARSED = "unparsed_line"  # the field that holds a data file's line if it cannot be parsed

_WARNED_MAX = 1000
# Limits the warnings for one target. Without a limit, field names that contain ids would cause endless warnings.
_TARGET_WARNED_MAX = 20


def has_log_fields(value: Any) -> bool:
    """Return whether a value has a log parser's standard fields, or its marker `timestamp_missing`."""
    if not isinstance(value, dict):
        return False
    has_time = "timestamp" in value or "@timestamp" in value
    return (has_time and "message" in value and value.get("severity") in SEVERITIES) or "timestamp_missing" in value


def is_log_record(record: SinkRecord) -> bool:
    """Return whether a parser wrote the record's value, whatever transforms have done to it since."""
    return PARSED_HEADER in record.headers or has_log_fields(record.value)


def may_hold_line(fields: Collection[Any]) -> bool:
    """Return whether a value with these fields may contain the raw line that it was parsed from.

    This test is deliberately looser than `has_log_fields`, because earlier transforms may have removed fields. A wrong
    False would leave a copy of a removed secret in the raw line.
    """
    if "message" in fields:
        return "severity" in fields or "timestamp" in fields or "file" in fields or "sender" in fields
    return ("severity" in fields and "timestamp" in fields) or UNPARSED in fields


class OmissionWarnings:
    """Warns once about each log field that a target cannot store. The number of reported fields is limited."""

    def __init__(self, advice: str, problem: str = "lacks", effect: str = ", so it is left out") -> None:
        self._effect = effect
        self._problem = problem
        self._advice = advice
        self._warned: set[tuple[str, str]] = set()
        self._by_target: Counter[str] = Counter()

    def warn(self, target: str, fields: Iterable[str]) -> None:
        """Warn once about each log field that a sink's target cannot store."""
        for field in fields:
            if (target, field) in self._warned or self._is_exhausted(target):
                continue
            self._warned.add((target, field))
            self._by_target[target] += 1
            logger.warning(
                "%s %s the field %.200r of log records%s: %s",
                target,
                self._problem,
                field,
                self._effect,
                self._advice,
            )
            if self._is_exhausted(target):
                logger.warning("%s %s too many fields of log records; no more are reported", target, self._problem)

    def _is_exhausted(self, target: str) -> bool:
        return len(self._warned) >= _WARNED_MAX or self._by_target[target] >= _TARGET_WARNED_MAX

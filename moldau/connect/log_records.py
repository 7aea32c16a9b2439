"""Recognizes the records of log parsers, for sinks and converters whose target has a fixed set of fields.

A parser may gain fields in any release, also ones that the user names, so no list of them can be complete. Therefore
a log record is not rejected for a field that its target lacks. The target stores the field if it can. Otherwise the
field is left out, with a warning that names it.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Mapping
from typing import Any

from moldau.connect.parsing.severity import PLAIN, SEVERITIES

logger = logging.getLogger("moldau.connect")

_COMMON = ("timestamp", "severity", "message", "file")
_COMMON_MIN = 3  # listeners write no `file`, and a transform may have renamed one field of the file source
_WARNED_MAX = 1000


def is_log_record(value: Mapping[str, Any]) -> bool:
    """Whether a value has the fields that every parser writes."""
    if value.get("severity", PLAIN) not in SEVERITIES:
        return False
    return "timestamp_missing" in value or sum(map(value.__contains__, _COMMON)) >= _COMMON_MIN


class OmissionWarnings:
    """Warns once about each field that a target does not get."""

    def __init__(self, advice: str) -> None:
        self._advice = advice
        self._warned: set[tuple[str, str]] = set()

    def warn(self, target: str, fields: Iterable[str]) -> None:
        for field in fields:
            if (target, field) in self._warned or len(self._warned) >= _WARNED_MAX:
                continue
            self._warned.add((target, field))
            logger.warning(
                "%s lacks the field %.200r of log records, so it is left out: %s", target, field, self._advice
            )
            if len(self._warned) == _WARNED_MAX:
                logger.warning("%s lacks too many fields of log records to name any more", target)

"""Increases a log record's severity to `error` if the record shows a failure.

A crash or an HTTP status from 500 to 599 counts as a failure at any log level. A Python traceback from a program that
did not crash counts only if the level is `info` or missing. Any other exception counts only if the level is missing.

The patterns for whole lines begin with a line feed, because searching for a literal is much faster than searching for
`^`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from moldau.connect.parsing.severity import CRITICAL, ERROR, INFO, PLAIN, stated_severity, without_colours

# These patterns match the start of a line. The rules that join multiline records use them too.
EXCEPTION = r"[\w.$]{1,200}+(?:(?<=Error)|(?<=Exception))(?: \[\w++\])?: "
GO_CRASH = r"panic: |fatal error: |SIG(?:SEGV|ABRT|BUS|FPE|ILL): |unexpected fault address "
RICH_TRACEBACK = r"╭─++ Traceback \(most recent call last\)"

_TRACEBACK = r"(?:Traceback|  \+ Exception Group Traceback) \(most recent call last\):"
_CRASH = (
    rf"Exception in thread |Exception ignored in|Process [\w:-]{{1,99}}-\d++:$|Fatal Python error: |{GO_CRASH}"
    rf'|{_TRACEBACK}\n[ |]++File "[^"\n]*+", line \d++, in (?:<module>|_run_module_as_main)$'
    r"|http: panic serving |Node\.js v[\d.]++$"
)
_CRASH_OR_TRACEBACK = rf"{_CRASH}|{_TRACEBACK}|{RICH_TRACEBACK}"
_ANY_TRACE = rf"{_CRASH_OR_TRACEBACK}|{EXCEPTION}|[ \t]++at [^\n]{{1,500}}:\d++\)"
_FIND_CRASH, _FIND_TRACEBACK, _FIND_ANY_TRACE = (
    re.compile(rf"\n(?:{lines})", re.MULTILINE).search for lines in (_CRASH, _CRASH_OR_TRACEBACK, _ANY_TRACE)
)
_FIND_BY_SEVERITY = {PLAIN: _FIND_ANY_TRACE, INFO: _FIND_TRACEBACK}
_FAILED_REQUEST = re.compile(r' HTTP/[\d.]{1,3}" 5\d\d\b')
_FAILED_RAILS_REQUEST = re.compile(r"Completed 5\d\d (?:[A-Z][A-Za-z]++ ){1,4}in [\d.]++ms")

_STATUS_FIELDS = frozenset((
    "status", "status_code", "statusCode", "StatusCode", "http_status", "http.status", "http.status_code",
    "http.response.status_code", "response", "response_code", "response.status", "res.statusCode",
    "httpRequest.status", "DownstreamStatus",
))  # fmt: skip
_FAILURE_FIELDS = _STATUS_FIELDS | {"exception", "exc_info", "stack", "stack_trace", "exception.stacktrace"}
_SERVER_ERRORS = frozenset(form(status) for status in range(500, 600) for form in (int, str))


def raised_by_failure(severity: str, message: str, fields: Mapping[str, Any]) -> str:
    """Return a record's severity, raised to at least `error` if its message or fields show a failure."""
    if severity in (ERROR, CRITICAL):
        return severity
    for name in _FAILURE_FIELDS.intersection(fields):
        value = fields[name]
        if name in _STATUS_FIELDS:
            if type(value) in (int, str) and value in _SERVER_ERRORS:
                return ERROR
        elif severity == PLAIN and type(value) is str and shows_failure(value, severity):
            return ERROR
    return ERROR if shows_failure(message, severity) else severity


def shows_failure(text: str, severity: str) -> bool:
    """Return whether a text shows a crash, stack trace or server error that overrides the given severity."""
    if "\x1b" in text:
        text = without_colours(text)
    find = _FIND_BY_SEVERITY.get(severity, _FIND_CRASH)
    if "Completed 5" in text and _FAILED_RAILS_REQUEST.search(text):
        return True
    return find(f"\n{text}") is not None or ('"' in text and _FAILED_REQUEST.search(text) is not None)


def severity_of_text(text: str) -> str:
    """Return the severity of a record that is only text."""
    return raised_by_failure(stated_severity(text.encode(errors="replace")), text, {})

"""Severities by the names and numbers of levels. Those of whole lines are tested with the quickstart's counts."""

from __future__ import annotations

import pytest

from moldau.connect.parsing.severity import (
    severity_of,
    severity_of_level,
    severity_of_priority,
    severity_of_status,
    stated_severity,
)
from tests.support.line_parsers import parser_of


@pytest.mark.parametrize(
    ("level", "severity"),
    [
        ("WARN", "warning"),
        ("Error", "error"),
        (30, "info"),
        ("3", "error"),
        ("chatty", None),
        (None, None),
        (True, None),
    ],
)
def test_level_names_and_numbers_map_to_severities(level: object, severity: str | None) -> None:
    assert severity_of_level(level) == severity


def test_syslog_priorities_and_http_statuses_map_to_severities() -> None:
    assert [severity_of_priority(priority) for priority in (0, 11, 165)] == ["critical", "error", "info"]
    assert [severity_of_status(status) for status in ("200", "404", "503")] == ["info", "warning", "error"]


@pytest.mark.parametrize(
    ("line", "severity"),
    [
        (b"Failed password for root", "plain"),
        (b"Error handling is enabled", "plain"),
        (b"debug mode is off", "plain"),
        (b"user wrote: ERROR again", "plain"),
        (b"got ERROR from the peer", "plain"),
        (b"changed to level=debug", "plain"),
        (b'a=1 msg="x level=error"', "plain"),
        (b'found "page" 500 12 times', "plain"),
        (b"main ERROR cannot connect", "error"),
        (b"error: no route", "error"),
        (b"error\tno route", "error"),
        (b"Warning    disk is slow", "warning"),
        (b'a=b msg="level=error" level=warn', "warning"),
        (b'stderr F {"level":"info","msg":"it failed"}', "info"),
        (b"stderr F ts=1 level=debug", "debug"),
        (b'web-1 | ::1 - - [24/Nov/2026:14:49:01 +0000] "GET / HTTP/1.1" 503 0', "error"),
    ],
)
def test_only_a_level_of_the_line_itself_is_stated(line: bytes, severity: str) -> None:
    assert stated_severity(line) == severity


def test_the_summary_still_judges_by_words() -> None:
    assert severity_of(b"Failed password for root") == "error"


@pytest.mark.parametrize(("line", "severity"), [("<191>x", "debug"), ("<3>x", "error"), ("<999>x", "plain")])
def test_a_priority_is_at_most_191(line: str, severity: str) -> None:
    assert parser_of({"parser": "auto"}).value(line, {}, 0)["severity"] == severity


@pytest.mark.parametrize(
    ("line", "severity"),
    [
        ("2026-03-01 08:00:00.123 [worker] [traceId=9f] WARN shop.Stock - low", "warning"),
        ("2026-03-01T08:00:00.123Z trace_id=9f span_id=1 ERROR 1 --- [worker] shop.Stock : none", "error"),
        ("08:00:00.123 request_id=9f [info] Sent 200", "info"),
        ("2026-03-01 08:00:00 UTC [7]: [1-1] user=bob,db=shop FATAL:  no such role", "critical"),
        ("2026-03-01 08:00:00 UTC:10.0.0.1(40000):bob@shop:[7]:ERROR:  syntax", "error"),
        ("2026-03-01 08:00:00 user=bob saw ERROR on the page", "plain"),
        ("2026-03-01 08:00:00 user=bob msg=no ERROR today", "plain"),
        ('2026-03-01 08:00:00 user=bob text="an ERROR today"', "plain"),
    ],
)
def test_a_level_may_follow_context_fields(line: str, severity: str) -> None:
    assert parser_of({"parser": "auto"}).value(line, {}, 0)["severity"] == severity


@pytest.mark.parametrize(
    ("line", "severity"),
    [
        ('{"level":"ERROR+2","msg":"no"}', "error"),
        ("level=DEBUG-4 msg=step", "debug"),
        ("2026/03/01 08:00:00 WARN+1 slow", "warning"),
        ('{"level":"error-page","msg":"no"}', "plain"),
    ],
)
def test_a_level_of_slog_between_two_names_has_the_severity_of_its_name(line: str, severity: str) -> None:
    assert parser_of({"parser": "auto"}).value(line, {}, 0)["severity"] == severity

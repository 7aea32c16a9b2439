"""Whatever a parser writes is recognized as a log record, so that its fields cannot stop a sink."""

from __future__ import annotations

import pytest

from moldau.connect.log_records import OmissionWarnings, is_log_record
from moldau.connect.parsing.parsers import NAMES
from tests.support.line_parsers import NOW, parser_of

LINES = [
    '{"ts": "2026-11-24T14:49:01Z", "severity": "its own", "message": 7, "timestamp": "taken"}',
    "time=2026-11-24T14:49:01Z level=warn msg=slow",
    '<14>1 2026-11-24T14:49:01Z web shop 1 - [a b="c"] slow',
    '192.0.2.1 - - [24/Nov/2026:14:49:01 +0000] "GET / HTTP/1.1" 200 5 "-" "-"',
    "of no format",
]


@pytest.mark.parametrize("parser", NAMES)
def test_the_values_of_every_parser_are_log_records(parser: str) -> None:
    values = [parser_of({"parser": parser}).value(line, {}, NOW) for line in LINES]
    assert [value for value in values if not is_log_record(value)] == []


def test_a_line_of_a_file_stays_a_log_record_when_one_field_is_renamed() -> None:
    assert is_log_record({"at": 1, "severity": "info", "message": "a", "file": "f"})
    assert not is_log_record({"at": 1, "severity": "info", "message": "a"})


def test_warnings_about_omitted_fields_end_with_a_notice(caplog: pytest.LogCaptureFixture) -> None:
    OmissionWarnings("add it").warn("the table t", map(str, range(2000)))
    assert len(caplog.messages) == 1001
    assert "too many fields" in caplog.messages[-1]

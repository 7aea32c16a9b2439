"""Syslog in its rarer forms; whole lines are in test_parsers."""

from __future__ import annotations

from datetime import UTC

from moldau.connect.parsing.syslog import SyslogParser
from moldau.connect.parsing.timestamps import TimestampParser


def test_a_line_without_a_program() -> None:
    found = SyslogParser(TimestampParser(UTC, lambda: 1_800_000_000_000)).parse(
        "Nov 24 14:49:01 mail last message repeated 2 times"
    )
    assert found is not None
    assert (found.message, found.fields["app"]) == ("last message repeated 2 times", None)


def test_a_line_without_data_or_text() -> None:
    found = SyslogParser(TimestampParser(UTC, lambda: 0)).parse("<13>1 - - - - - -")
    assert found is not None
    assert (found.timestamp, found.severity, found.message) == (None, "info", "")

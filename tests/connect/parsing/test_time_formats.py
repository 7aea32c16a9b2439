"""Times in a format that the user gives."""

from __future__ import annotations

import random
from datetime import datetime, timedelta, timezone

import msgspec
import pytest

from moldau.connect.settings import BadSettings
from tests.support.line_parsers import AT, NOW, parser_of


def read(form: str, text: object) -> int | None:
    settings = {"parser": "json", "parser.timestamp.field": "at", "parser.timestamp.format": form}
    return parser_of(settings).parse(msgspec.json.encode({"time": 1795531000, "at": text}).decode()).timestamp


@pytest.mark.parametrize(
    ("form", "text", "expected"),
    [
        ("%d.%m.%Y %H:%M:%S,%f", "24.11.2026 14:49:01,25", AT + 250),
        ("%F %T %Z", "2026-11-24 15:49:01 CET", AT),
        ("%b %e %T", "Nov 24 14:49:01", AT),
        ("%Y-%j %T", "2026-328 14:49:01", AT),
        ("yyyy-MM-dd'T'HH:mm:ss.SSSSSSXXX", "2026-11-24T20:19:01.250999+05:30", AT + 250),
        ("EEEE, MMMM d, yyyy h:mm:ss a VV", "Tuesday, November 24, 2026 9:49:01 AM America/New_York", AT),
        ("yyMMddHHmmss", "261124144901", AT),
        ("UNIX", 12.5, 12_500),
        ("UNIX_MS", "5", 5),
        ("UNIX_NS", AT * 10**6, AT),
        ("ISO8601\nUNIX_US", AT * 1000, AT),
        ("UNIX", AT, None),
        ("yyyy-MM-dd", "2026-02-30", None),
        ("yyyy-MM-dd", "2026-02-03 and more", None),
        ("dd/MM/yy", "01/01/99", None),
        ("%Y-%j", "2026-366", None),
        ("%F %T", "2026-11-24 14:49:61", None),
        ("%F %T %Z", "2026-11-24 14:49:01 IST", None),
    ],
)
def test_a_time_format_reads_only_matching_text(form: str, text: object, expected: int | None) -> None:
    assert read(form, text) == expected


@pytest.mark.parametrize("form", ["%Y%m%d%H%M%S%z", "%a %d %B %Y %I:%M:%S %p %z", "%y/%j %T %z"])
def test_it_reads_what_strftime_writes(form: str) -> None:
    rng = random.Random(form)
    for _ in range(60):
        seconds = rng.randrange(10**9, NOW // 1000)
        moment = datetime.fromtimestamp(seconds, timezone(timedelta(minutes=15 * rng.randrange(-48, 56))))
        assert read(form, moment.strftime(form)) == seconds * 1000


@pytest.mark.parametrize(
    ("form", "why"),
    [
        ("%H:%M", "no month and day"),
        ("%F %U", "%U is not supported"),
        ("yyyy-MM-ddTHH", "T is not supported"),
        ("yyyy-mm-dd HH:mm", "twice"),
        ("yyyy-MM-dd hh:mm", "12-hour clock"),
        ("yyyy-MM-dd'T", "not closed"),
    ],
)
def test_a_format_that_would_give_wrong_times_is_rejected(form: str, why: str) -> None:
    with pytest.raises(BadSettings, match=why):
        read(form, "")

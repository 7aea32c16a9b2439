"""The year of a date pattern fits its other fields. `test_against_java` covers where patterns equal Java's."""

from __future__ import annotations

import pytest

from moldau.connect.transforms.java.date_format import DateFormat

TUESDAY = 1_767_052_800_000  # 2025-12-30, in the first week of 2026


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ("YYYY.MM.dd", "2025.12.30"),
        ("YYMM", "2512"),
        ("YYYY", "2025"),
        ("YYYY.DDD 'w'", "2025.364 w"),
        ("YYYY.ww", "2026.01"),
        ("yyyy.ww", "2026.01"),
        ("yyyy.MM/YYYY.ww", "2025.12/2026.01"),
    ],
)
def test_the_year_is_that_of_the_week_only_beside_a_week(pattern: str, expected: str) -> None:
    assert DateFormat(pattern).format(TUESDAY) == expected


@pytest.mark.parametrize(("pattern", "text"), [("YYYY-MM-dd", "2025-12-30"), ("YYYY-ww-u", "2026-01-2")])
def test_text_is_read_as_the_day_that_it_names(pattern: str, text: str) -> None:
    assert DateFormat(pattern).parse(text) == TUESDAY

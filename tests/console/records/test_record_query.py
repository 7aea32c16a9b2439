"""What an address asks for, and what cannot be asked."""

from __future__ import annotations

import pytest

from moldau.console.errors import PageError
from moldau.console.records.record_query import parse_search


def test_a_search_is_parsed_from_its_fields_with_defaults() -> None:
    plain = parse_search("t", {})
    assert (plain.start, plain.limit, plain.partitions, plain.filters) == ("newest", 50, (), False)
    asked = parse_search(
        "t", {"from": "offset", "at": "7", "partition": "2", "limit": "9", "q": "ABC", "filter": "offset > 1"}
    )
    assert (asked.at, asked.partitions, asked.limit, asked.text, asked.filters) == (7, (2,), 9, "abc", True)


@pytest.mark.parametrize(
    ("at", "ms"),
    [
        ("2026-01-31T12:00", 1769860800000),
        ("2026-01-31", 1769817600000),
        ("2026-01-31T12:00+01:00", 1769857200000),
        ("5", 5),
    ],
)
def test_times_are_utc(at: str, ms: int) -> None:
    assert parse_search("t", {"from": "time", "at": at}).at == ms


@pytest.mark.parametrize(
    "query",
    [
        {"from": "nowhere"},
        {"from": "time", "at": "noon"},
        {"from": "time"},
        {"from": "offset", "at": "-1"},
        {"partition": "x"},
        {"limit": "1000000"},
        {"filter": "value."},
    ],
)
def test_an_invalid_search_is_rejected(query: dict[str, str]) -> None:
    with pytest.raises(PageError):
        parse_search("t", query)

"""Patterns match whole names, and broken ones are refused with Kafka's code."""

from __future__ import annotations

import pytest

from moldau.core.base.errors import ErrorCode
from moldau.core.coordinators.group.regex.matcher import InvalidPattern, matching_names


def test_the_whole_name_must_match() -> None:
    assert matching_names("foo.*", ["foo", "foobar", "a-foo"]) == {"foo", "foobar"}
    assert matching_names("foo", ["foobar"]) == frozenset()


def test_a_broken_pattern_is_refused() -> None:
    with pytest.raises(InvalidPattern) as refusal:
        matching_names("[", ["foo"])
    assert refusal.value.code is ErrorCode.INVALID_REGULAR_EXPRESSION


def test_names_may_have_any_characters() -> None:
    names = ["app:1/a b", "app:\N{SNOWMAN}", "app"]
    assert matching_names("app:.*", names) == set(names[:2])
    assert matching_names("[^:]*", names) == {"app"}

"""Java's hashes and the order of its maps, against values of a JVM."""

from __future__ import annotations

import pytest

from moldau.core.base.java_order import java_order, map_hash, string_hash


@pytest.mark.parametrize(
    ("text", "hashed"),
    [("", 0), (None, 0), ("hello", 99162322), ("user", 3599307), ("a long text", 0xF800FB52), ("\U0001f600", 1772899)],
)
def test_string_hashes_equal_those_of_java(text: str | None, hashed: int) -> None:
    assert string_hash(text) == hashed


def test_map_hashes_equal_those_of_java() -> None:
    assert map_hash({}) == 0
    assert map_hash({"user": None}) == 3599307
    assert map_hash({"user": "hello"}) == 3599307 ^ 99162322


def test_the_order_follows_the_hashes_and_the_number_of_keys() -> None:
    assert java_order([5, 2, 7], lambda key: key) == [5, 2, 7]  # 5 & 3 = 1, 2, 7 & 3 = 3
    assert java_order([5, 2, 7, 1], lambda key: key) == [1, 2, 5, 7]
    assert java_order([9, 1], lambda key: key) == [9, 1]  # one place: as they were given
    assert java_order([9, 1], lambda key: key, 16) == [1, 9]
    assert java_order([0x10000, 0], lambda key: key) == [0, 0x10000]  # the upper half counts too

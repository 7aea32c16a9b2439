"""Batches keep the order of the items, and take them only when they are needed."""

from __future__ import annotations

from moldau.core.base.batching import batched


def test_only_the_last_batch_is_shorter_and_none_is_empty() -> None:
    assert [list(batched(range(count), 2)) for count in (0, 2, 3)] == [[], [[0, 1]], [[0, 1], [2]]]


def test_a_batch_takes_no_items_of_the_next_one() -> None:
    items = iter(range(5))
    assert next(batched(items, 2)) == [0, 1]
    assert list(items) == [2, 3, 4]

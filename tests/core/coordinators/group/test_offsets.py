"""The store of committed offsets."""

from __future__ import annotations

import logging

import pytest

from moldau.core.coordinators.group.offsets import OffsetStore
from moldau.core.coordinators.group.records import OffsetAndMetadata, OffsetKey, offset_key, offset_value

KEY = OffsetKey("g", "t", 0)


def value(offset: int) -> bytes:
    return offset_value(OffsetAndMetadata(offset, leader_epoch=-1, metadata="", committed_ms=100))


def test_overwrite_works_only_while_the_offset_exists() -> None:
    offsets = OffsetStore()
    assert not offsets.overwrite(offset_key(KEY), value(1))
    offsets.put(KEY, value(1))
    assert offsets.overwrite(offset_key(KEY), value(2))
    found = offsets.get("g", "t", 0)
    assert found is not None
    assert found.offset == 2
    assert (len(offsets), offsets.has_group("g"), list(offsets.of_group("g"))) == (1, True, [("t", 0, found)])
    offsets.remove(KEY)
    offsets.remove(KEY)
    assert (len(offsets), offsets.has_group("g"), offsets.get("g", "t", 0)) == (0, False, None)
    assert not offsets.overwrite(offset_key(KEY), value(3))  # the quick way leads nowhere now
    offsets.put(KEY, value(4))
    assert offsets.get("g", "t", 0) is not None


def test_an_unreadable_value_is_logged_and_treated_as_missing(caplog: pytest.LogCaptureFixture) -> None:
    offsets = OffsetStore()
    offsets.put(KEY, b"\0\4broken")
    with caplog.at_level(logging.ERROR):
        assert offsets.get("g", "t", 0) is None
    assert "t-0" in caplog.text


def test_transactions_are_held_until_they_end() -> None:
    offsets = OffsetStore()
    offsets.hold(7, KEY, value(1))
    assert (offsets.is_pending(KEY), offsets.has_pending("g"), offsets.has_pending("h")) == (True, True, False)
    assert offsets.get("g", "t", 0) is None
    assert offsets.release(7) == {KEY: value(1)}
    assert offsets.release(7) == {}
    assert not offsets.is_pending(KEY)


def test_remove_also_drops_offsets_of_open_transactions() -> None:
    offsets = OffsetStore()
    other = OffsetKey("g", "t", 1)
    offsets.hold(7, KEY, value(1))
    offsets.hold(8, KEY, value(2))
    offsets.hold(8, other, value(3))
    offsets.remove(KEY)
    assert not offsets.is_pending(KEY)
    assert (offsets.release(7), offsets.release(8)) == ({}, {other: value(3)})
    assert not offsets.has_pending("g")


def test_deleted_topics_are_forgotten_by_all_groups() -> None:
    offsets = OffsetStore()
    for group, topic, partition in (("g", "t", 0), ("g", "u", 0), ("h", "t", 1)):
        offsets.put(OffsetKey(group, topic, partition), value(1))
    offsets.hold(7, OffsetKey("i", "t", 2), value(1))
    assert offsets.tombstones_of_topics(frozenset({"t"})) == [
        (offset_key(OffsetKey("g", "t", 0)), None),
        (offset_key(OffsetKey("h", "t", 1)), None),
        (offset_key(OffsetKey("i", "t", 2)), None),
    ]


def test_the_tombstones_of_a_group_cover_its_committed_and_pending_offsets() -> None:
    offsets = OffsetStore()
    other = OffsetKey("other", "t", 0)
    held = OffsetKey("g", "u", 3)
    offsets.put(KEY, value(1))
    offsets.put(other, value(2))
    offsets.hold(7, held, value(3))
    assert [offsets.has(key) for key in (KEY, other, held, OffsetKey("g", "t", 1))] == [True, True, True, False]
    assert [record.key for record in offsets.tombstones_of_group("g")] == [offset_key(KEY), offset_key(held)]
    assert all(record.value is None for record in offsets.tombstones_of_group("g"))
    assert offsets.tombstones_of_group("nobody") == []


def test_the_newest_offset_wins_whichever_transaction_ends_last() -> None:
    offsets = OffsetStore()
    offsets.put(KEY, value(1))
    offsets.hold(7, KEY, value(2))
    offsets.overwrite(offset_key(KEY), value(3))
    assert offsets.is_pending(KEY)
    assert offsets.release(7) == {}
    offsets.hold(7, KEY, value(4))
    offsets.hold(8, KEY, value(5))
    assert offsets.release(8) == {KEY: value(5)}
    assert offsets.release(7) == {}
    offsets.hold(7, KEY, value(6))
    offsets.hold(8, KEY, value(7))
    assert offsets.release(8, commits=False) == {}
    assert offsets.release(7) == {KEY: value(6)}

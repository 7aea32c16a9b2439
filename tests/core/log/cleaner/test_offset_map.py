"""The map of keys: what it finds, what it says when it is full, what it costs."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from moldau.core.log.cleaner.offset_map import SLOT_BYTES, SLOTS_MIN, OffsetMap

KEYS = st.lists(st.one_of(st.none(), st.binary(max_size=2)), max_size=60)


def room(keys: int) -> OffsetMap:
    return OffsetMap(1 << 20, 0.9, keys)


@given(KEYS)
def test_all_but_the_newest_record_of_a_key_are_obsolete(keys: list[bytes | None]) -> None:
    found = room(100)
    deltas = list(range(len(keys)))
    assert found.put(keys, deltas, 1000, 0)
    found.latest = 1000 + len(keys)
    newest = {key: number for number, key in enumerate(keys)}
    expected = [number for number, key in enumerate(keys) if key is None or newest[key] != number]
    assert found.obsolete(keys, deltas, 1000) == expected
    assert found.count == len(set(keys) - {None})


def test_older_records_of_a_known_key_are_obsolete_and_newer_ones_are_not() -> None:
    found = room(10)
    found.put([b"a", b"b"], [0, 1], 100, 0)
    found.latest = 101
    assert found.obsolete([b"a", b"c", b"b"], [0, 1, 2], 50) == [0, 2]
    assert found.obsolete([b"a", b"b"], [0, 1], 100) == []


def test_records_beyond_what_was_looked_at_stay() -> None:
    found = room(10)
    found.put([b"a", b"a", b"a"], [0, 1, 2], 10, 0)
    found.latest = 10
    assert found.obsolete([b"a", b"a", None], [0, 1, 2], 10) == [0]


def test_records_below_the_dirty_offset_are_skipped() -> None:
    found = room(10)
    assert found.put([b"a", b"b", b"c"], [0, 1, 2], 10, 12)
    assert found.count == 1


def test_a_full_map_says_so_and_still_takes_known_keys() -> None:
    found = OffsetMap(SLOTS_MIN * SLOT_BYTES, 0.01, 1)
    assert found.capacity == 10
    keys: list[bytes | None] = [b"%d" % n for n in range(12)]
    assert not found.put(keys, list(range(12)), 0, 0)
    assert found.count == 10
    assert found.put(keys[:10], list(range(10)), 100, 0)
    found.latest = 200
    assert found.obsolete(keys[:10], list(range(10)), 50) == list(range(10))


def test_every_slot_may_be_used_but_one() -> None:
    found = OffsetMap(SLOTS_MIN * SLOT_BYTES, 1.0, 1)
    keys: list[bytes | None] = [b"%d" % n for n in range(found.capacity)]
    deltas = list(range(len(keys)))
    assert found.put(keys, deltas, 0, 0)
    found.latest = 1 << 40
    assert found.obsolete(keys, deltas, 0) == []
    assert found.obsolete([b"never seen", b""], [0, 1], 0) == []


def test_it_takes_no_more_memory_than_the_records_need() -> None:
    assert OffsetMap(1 << 30, 0.9, 5000).slots == 10_000
    assert OffsetMap(1 << 20, 0.9, 1 << 40).slots == (1 << 20) // SLOT_BYTES

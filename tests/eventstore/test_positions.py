"""Positions as values and texts."""

from __future__ import annotations

import copy
import pickle

import msgspec
import pytest

from moldau.eventstore.positions import Position


def test_a_position_is_changed_and_round_trips_through_text() -> None:
    position = Position((3, 0, 5)).behind(1, 7)
    assert position == Position((3, 7, 5))
    assert Position.parse(str(position)) == position
    with pytest.raises(ValueError, match="invalid literal"):
        Position.parse("3,x")


def test_the_topic_id_survives_storing() -> None:
    position = Position((3, 0), "ab12").behind(1, 7)
    assert str(position) == "3,7@ab12"
    for restored in Position.parse("3,7@ab12\n"), pickle.loads(pickle.dumps(position)), copy.deepcopy(position):
        assert (restored.offsets, restored.topic_id) == ((3, 7), "ab12")


def test_a_position_is_still_a_tuple_of_its_offsets() -> None:
    position = Position((3, 7), "ab12")
    (offsets,) = position
    assert position == Position(offsets=offsets) == Position.parse("3,7") < Position((4, 7))
    assert position in {Position(offsets)}
    assert str(msgspec.json.decode(msgspec.json.encode(position), type=Position)) == "3,7"

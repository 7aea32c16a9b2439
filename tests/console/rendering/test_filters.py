"""How numbers, sizes, times and texts of users are written."""

from __future__ import annotations

import pytest

from moldau.console.rendering.filters import NONE, block, duration, moment, number, plain, size


def test_numbers_are_grouped_and_sizes_have_units() -> None:
    assert number(1234567) == "1\u202f234\u202f567"
    assert [size(each) for each in (0, 1536, 250 << 20, 1 << 70, None)] == [
        "0 B", "1.5 KiB", "250 MiB", "1048576 PiB", NONE
    ]  # fmt: skip


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(0, "now"), (0.5, "<1 s"), (59, "59 s"), (61, "1 min 1 s"), (3600, "1 h"), (90_000, "1 d 1 h"), (None, NONE)],
)
def test_durations_show_their_two_largest_units(seconds: float | None, text: str) -> None:
    assert duration(seconds) == text


def test_timestamps_are_formatted_unless_out_of_range() -> None:
    assert moment(1_700_000_000_123) == "2023-11-14 22:13:20.123"
    assert moment(-1) == NONE
    assert moment((1 << 63) - 1) == str((1 << 63) - 1)


def test_control_characters_are_seen() -> None:
    assert plain("a\x1b[31m\u202eb\x7f") == "a\u241b[31m\\u202eb\u2421"


def test_a_block_keeps_newlines_and_shows_other_control_characters() -> None:
    assert block("a\n\tb\r\x1b") == "a\n\tb\u240d\u241b"

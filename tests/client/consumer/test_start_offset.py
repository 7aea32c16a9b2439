"""What -o may say, and which offset it means."""

from __future__ import annotations

from datetime import datetime

import pytest

from moldau.client.consumer.start_offset import StartKind, StartOffset, parse_start


@pytest.mark.parametrize(
    ("text", "start"),
    [
        ("start", StartOffset(StartKind.START)),
        ("earliest", StartOffset(StartKind.START)),
        ("end", StartOffset(StartKind.END)),
        ("latest", StartOffset(StartKind.END)),
        ("-10", StartOffset(StartKind.BEFORE_END, 10)),
        ("0", StartOffset(StartKind.OFFSET, 0)),
        ("123", StartOffset(StartKind.OFFSET, 123)),
        ("@1700000000000", StartOffset(StartKind.TIME, 1700000000000)),
        ("@2023-11-14T22:13:20+00:00", StartOffset(StartKind.TIME, 1700000000000)),
        ("@2023-11-14T22:13:20Z", StartOffset(StartKind.TIME, 1700000000000)),
        ("@1950-01-01T00:00Z", StartOffset(StartKind.TIME, 0)),
        ("@2023-11-14", StartOffset(StartKind.TIME, int(datetime(2023, 11, 14).timestamp() * 1000))),
    ],
)
def test_start_offsets_are_parsed_from_names_numbers_and_times(text: str, start: StartOffset) -> None:
    assert parse_start(text) == start


@pytest.mark.parametrize(
    "text",
    [
        "",
        "-",
        "+1",
        "1.5",
        "first",
        "@",
        "@yesterday",
        "--1",
        "²",
        f"@{1 << 63}",
        "@" + "9" * 5000,
        "@0001-01-01T00:00+05:00",
    ],
)
def test_an_invalid_start_offset_is_rejected(text: str) -> None:
    with pytest.raises(ValueError):
        parse_start(text)


@pytest.mark.parametrize(
    ("start", "offset"),
    [
        (StartOffset(StartKind.START), 5),
        (StartOffset(StartKind.END), 20),
        (StartOffset(StartKind.BEFORE_END, 3), 17),
        (StartOffset(StartKind.BEFORE_END, 100), 5),
        (StartOffset(StartKind.OFFSET, 12), 12),
        (StartOffset(StartKind.OFFSET, 0), 5),
        (StartOffset(StartKind.OFFSET, 99), 20),
    ],
)
def test_a_start_offset_is_clamped_to_the_partition(start: StartOffset, offset: int) -> None:
    assert start.offset(5, 20) == offset

"""Names and numbers on the map's nodes."""

from __future__ import annotations

import pytest

from moldau.console.pipeline_map.labels import WIDTH_MAX, WIDTH_MIN, compact, node_label


def test_a_node_grows_with_its_name() -> None:
    assert node_label("logs") == ("logs", WIDTH_MIN)
    assert WIDTH_MIN < node_label("revenue-per-minute")[1] < WIDTH_MAX
    assert node_label("注文処理サービスの読み手")[1] > node_label("twelve-chars")[1]


def test_a_long_name_keeps_its_start_and_its_end() -> None:
    text, width = node_label(f"prod.{'payments.' * 25}v2")
    assert (text[:5], text[-3:], text.count("…"), width) == ("prod.", ".v2", 1, WIDTH_MAX)


def test_control_characters_are_made_visible() -> None:
    assert node_label("a\u202eb\n")[0] == "a\\u202eb\u240a"


@pytest.mark.parametrize(
    ("value", "text"),
    [(0, "0"), (0.01, "0.1"), (2.54, "2.5"), (7, "7"), (9.97, "10"), (999.6, "1.0k"), (12_345, "12k"), (2**63, "9E")],
)
def test_numbers_are_shortened_with_a_suffix(value: float, text: str) -> None:
    assert compact(value) == text

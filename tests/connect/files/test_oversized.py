"""A line that is too large for a record arrives in pieces."""

from __future__ import annotations

from pathlib import Path

import pytest

from moldau.connect.files.oversized import MAX_VALUE_BYTES, size_of
from moldau.connect.files.source import FileSource
from moldau.connect.testing import MemoryTopics


@pytest.mark.parametrize("parser", [{}, {"parser": "json"}])
@pytest.mark.parametrize("line", ['{"a":"' + "y" * 500_000 + '"}', "\1" * 400_000], ids=["json", "escapes"])
def test_no_value_is_too_large_and_no_text_is_lost(tmp_path: Path, parser: dict[str, str], line: str) -> None:
    (tmp_path / "a.log").write_text(f"before\n{line}\nafter\n")
    topics = MemoryTopics()
    topics.run(FileSource("c", {"file": f"{tmp_path}/a.log", "topic": "t", **parser}))
    values = [each.value for each in topics.records]
    assert max(map(size_of, values)) <= MAX_VALUE_BYTES
    assert "".join(value["message"] if parser else value for value in values) == f"before{line}after"


@pytest.mark.parametrize("most", [8192, MAX_VALUE_BYTES])
def test_a_split_leaves_addresses_and_card_numbers_whole(tmp_path: Path, most: int) -> None:
    line = "ann@example.com paid 4111 1111 1111 1111 " * 27_001
    (tmp_path / "a.log").write_text(f"{line}\n")
    topics = MemoryTopics()
    topics.run(FileSource("c", {"file": f"{tmp_path}/a.log", "topic": "t", "record.max.bytes": str(most)}))
    values = [each.value for each in topics.records]
    assert len(values) > 1
    assert "".join(values) == line
    for whole in ("ann@example.com", "4111 1111 1111 1111"):
        assert sum(value.count(whole) for value in values) == 27_001
